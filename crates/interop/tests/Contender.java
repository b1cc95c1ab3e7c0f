import java.util.Arrays;
import java.util.concurrent.TimeUnit;
import org.redisson.Redisson;
import org.redisson.RedissonRedLock;
import org.redisson.api.RLock;
import org.redisson.api.RedissonClient;
import org.redisson.config.Config;

/** Keeps asking for a majority lock as a new holder, and never releases it. See `it/redlock/node.rs`. */
public final class Contender {
    static RedissonClient connect(String port) {
        Config config = new Config();
        config.useSingleServer().setAddress("redis://127.0.0.1:" + port).setConnectionMinimumIdleSize(1);
        return Redisson.create(config);
    }

    @SuppressWarnings("deprecation")
    public static void main(String[] ports) throws Exception {
        var servers = Arrays.stream(ports).map(Contender::connect).toList();
        while (true) {
            var lock = new RedissonRedLock(servers.stream().map(server -> server.getLock("job")).toArray(RLock[]::new));
            // A holder is a thread.
            Thread holder = new Thread(() -> {
                try {
                    System.out.println(lock.tryLock(-1, 10, TimeUnit.MINUTES) ? "held" : "refused");
                } catch (Exception error) {
                    System.out.println("refused");
                }
            });
            holder.start();
            holder.join();
            Thread.sleep(100);
        }
    }
}
