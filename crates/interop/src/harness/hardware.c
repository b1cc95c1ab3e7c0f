// A wrong wall clock, a slow disk and a boot for one process. hardware.rs compiles this file, and loads it with LD_PRELOAD.
//
// The allocator asks for the time before the constructor runs, and dlsym needs the allocator. So the first calls go to the kernel.

#define _GNU_SOURCE
#include <dlfcn.h>
#include <fcntl.h>
#include <pthread.h>
#include <stdarg.h>
#include <stdint.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/mman.h>
#include <sys/syscall.h>
#include <sys/time.h>
#include <time.h>
#include <unistd.h>

#define STEP_US 20000

// The content of the file that the test shares with this process.
struct dials {
    int64_t clock_offset_s;
    int64_t sync_delay_us;
    int64_t delayed_syncs;
    int64_t boots;
};

static int ask_kernel(clockid_t clock, struct timespec *now) { return syscall(SYS_clock_gettime, clock, now); }

static struct dials neutral;
static volatile struct dials *dials = &neutral;
static int (*read_clock)(clockid_t, struct timespec *) = ask_kernel;
static int (*wait_until)(pthread_cond_t *, pthread_mutex_t *, const struct timespec *);

__attribute__((constructor)) static void attach(void) {
    int file = open(getenv("QUORATE_DIALS"), O_RDWR);
    void *shared = mmap(NULL, sizeof neutral, PROT_READ | PROT_WRITE, MAP_SHARED, file, 0);
    if (shared == MAP_FAILED) abort();
    close(file);
    dials = shared;
    read_clock = dlsym(RTLD_NEXT, "clock_gettime");
    wait_until = dlsym(RTLD_NEXT, "pthread_cond_timedwait");
}

int clock_gettime(clockid_t clock, struct timespec *now) {
    int result = read_clock(clock, now);
    if (result == 0 && (clock == CLOCK_REALTIME || clock == CLOCK_REALTIME_COARSE)) now->tv_sec += dials->clock_offset_s;
    return result;
}

int gettimeofday(struct timeval *now, void *zone) {
    int result = syscall(SYS_gettimeofday, now, zone);
    if (result == 0) now->tv_sec += dials->clock_offset_s;
    return result;
}

time_t time(time_t *copy) {
    struct timespec now;
    clock_gettime(CLOCK_REALTIME, &now);
    if (copy) *copy = now.tv_sec;
    return now.tv_sec;
}

// The kernel compares deadlines with the true clock. Without this, the allocator's threads would spin while the clock is behind.
int pthread_cond_timedwait(pthread_cond_t *condition, pthread_mutex_t *mutex, const struct timespec *deadline) {
    if (!wait_until) return 0;  // A wait may always end early.
    struct timespec real = *deadline;
    int is_wall_time = real.tv_sec > 1000000000;
    if (is_wall_time) real.tv_sec -= dials->clock_offset_s;
    return wait_until(condition, mutex, &real);
}

// A process recognizes a boot by the kernel's ID for it.
int open64(const char *path, int flags, ...) {
    if (strcmp(path, "/proc/sys/kernel/random/boot_id") == 0) {
        int file = memfd_create("boot_id", MFD_CLOEXEC);
        dprintf(file, "%lld\n", (long long)dials->boots);
        lseek(file, 0, SEEK_SET);
        return file;
    }
    va_list rest;
    va_start(rest, flags);
    int mode = (flags & O_CREAT) || (flags & O_TMPFILE) == O_TMPFILE ? va_arg(rest, int) : 0;
    va_end(rest);
    return syscall(SYS_openat, AT_FDCWD, path, flags, mode);
}

static int sync_slowly(long call, int file) {
    if (dials->sync_delay_us > 0) __atomic_fetch_add(&dials->delayed_syncs, 1, __ATOMIC_RELAXED);
    // In steps, so that a sync that hangs ends when the test mends the disk.
    for (int64_t waited = 0, left; (left = dials->sync_delay_us - waited) > 0; waited += STEP_US) usleep(left < STEP_US ? left : STEP_US);
    return syscall(call, file);
}

int fsync(int file) { return sync_slowly(SYS_fsync, file); }

int fdatasync(int file) { return sync_slowly(SYS_fdatasync, file); }
