/* Sets a lab host's clock LAG seconds behind, from /etc/ld.so.preload. The kernel stamps files with
 * the real time, and the daemon compares those stamps with its clock, so they must lag too.
 *
 * rustix bypasses libc, and reads the real time. The daemon asks it only whether a file was changed
 * too recently, which a lag never suggests. A lead would, so no clock is set ahead. */
#define _GNU_SOURCE
#include <dlfcn.h>
#include <fcntl.h>
#include <sys/stat.h>
#include <sys/syscall.h>
#include <sys/time.h>
#include <time.h>
#include <unistd.h>

int clock_gettime(clockid_t clock, struct timespec *now) {
    static int (*real)(clockid_t, struct timespec *);
    if (!real) real = dlsym(RTLD_NEXT, "clock_gettime");
    int result = real(clock, now);
    if (result == 0 && (clock == CLOCK_REALTIME || clock == CLOCK_REALTIME_COARSE)) now->tv_sec -= LAG;
    return result;
}

int gettimeofday(struct timeval *now, void *zone) {
    struct timespec exact;
    clock_gettime(CLOCK_REALTIME, &exact);
    TIMESPEC_TO_TIMEVAL(now, &exact);
    return 0;
}

time_t time(time_t *seconds) {
    struct timespec now;
    clock_gettime(CLOCK_REALTIME, &now);
    if (seconds) *seconds = now.tv_sec;
    return now.tv_sec;
}

int statx(int directory, const char *path, int flags, unsigned mask, struct statx *file) {
    if (syscall(SYS_statx, directory, path, flags, mask, file) != 0) return -1;
    file->stx_atime.tv_sec -= LAG;
    file->stx_btime.tv_sec -= LAG;
    file->stx_ctime.tv_sec -= LAG;
    file->stx_mtime.tv_sec -= LAG;
    return 0;
}

static int read_status(int directory, const char *path, void *status, int flags) {
    struct stat *file = status;
    if (syscall(SYS_newfstatat, directory, path, file, flags) != 0) return -1;
    file->st_atime -= LAG;
    file->st_ctime -= LAG;
    file->st_mtime -= LAG;
    return 0;
}

#define STAT_FAMILY(S) \
    int stat##S(const char *path, struct stat##S *file) { return read_status(AT_FDCWD, path, file, 0); } \
    int lstat##S(const char *path, struct stat##S *file) { return read_status(AT_FDCWD, path, file, AT_SYMLINK_NOFOLLOW); } \
    int fstat##S(int descriptor, struct stat##S *file) { return read_status(descriptor, "", file, AT_EMPTY_PATH); } \
    int fstatat##S(int at, const char *path, struct stat##S *file, int flags) { return read_status(at, path, file, flags); }
STAT_FAMILY()
STAT_FAMILY(64)

/* The kernel ignores the seconds of UTIME_NOW and UTIME_OMIT. */
static int write_times(int directory, const char *path, const struct timespec times[2], int flags) {
    struct timespec real[2];
    for (int i = 0; times && i < 2; i++) real[i] = (struct timespec){times[i].tv_sec + LAG, times[i].tv_nsec};
    return syscall(SYS_utimensat, directory, path, times ? real : NULL, flags);
}

int utimensat(int at, const char *path, const struct timespec times[2], int flags) { return write_times(at, path, times, flags); }
int futimens(int descriptor, const struct timespec times[2]) { return write_times(descriptor, NULL, times, 0); }
