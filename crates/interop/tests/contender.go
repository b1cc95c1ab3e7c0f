// Keeps asking for a majority lock as a new holder, and never releases it. See it/redlock/node.rs.
package main

import (
	"fmt"
	"os"
	"time"

	"github.com/go-redsync/redsync/v4"
	syncredis "github.com/go-redsync/redsync/v4/redis"
	"github.com/go-redsync/redsync/v4/redis/goredis/v9"
	"github.com/redis/go-redis/v9"
)

func main() {
	var pools []syncredis.Pool
	for _, port := range os.Args[1:] {
		pools = append(pools, goredis.NewPool(redis.NewClient(&redis.Options{Addr: "127.0.0.1:" + port})))
	}
	locks := redsync.New(pools...)
	for ; ; time.Sleep(100 * time.Millisecond) {
		if locks.NewMutex("job", redsync.WithExpiry(10*time.Minute)).TryLock() == nil {
			fmt.Println("held")
		} else {
			fmt.Println("refused")
		}
	}
}
