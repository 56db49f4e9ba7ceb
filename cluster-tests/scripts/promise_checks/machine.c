// Preloaded into a node, to give it a machine of its own: a clock, a directory that hangs or fails, and an amount of free memory.
// machine.py changes all three while the node runs.
#define _GNU_SOURCE
#include <dlfcn.h>
#include <errno.h>
#include <fcntl.h>
#include <stdbool.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/mman.h>
#include <sys/stat.h>
#include <time.h>
#include <unistd.h>

// The layout is `LAYOUT` in machine.py.
static const struct {
    long long clock_offset_s;
    int error;  // If it is set, calls fail with it and do not hang.
    bool changes_hang, reads_hang, memory_is_short;
    char hanging_dir[1024];
} *machine;

// The function of the C library that has the name of the one around it.
#define NEXT(name) ({ static typeof(name) *next; next ?: (next = dlsym(RTLD_NEXT, #name)); })

__attribute__((constructor)) static void attach(void) {
    void *mapped = mmap(NULL, sizeof *machine, PROT_READ, MAP_SHARED, open(getenv("MACHINE"), O_RDONLY | O_CLOEXEC), 0);
    if (mapped == MAP_FAILED) abort();
    machine = mapped;
}

int clock_gettime(clockid_t clock, struct timespec *time) {
    int status = NEXT(clock_gettime)(clock, time);
    if (machine && clock == CLOCK_REALTIME) time->tv_sec += machine->clock_offset_s;
    return status;
}

static bool hangs(bool is_change) { return machine && (is_change ? machine->changes_hang : machine->reads_hang); }

// Waits while the path hangs.
static bool fails_at_path(const char *path, bool is_change) {
    while (hangs(is_change) && path && strstr(path, machine->hanging_dir) == path) {
        if (machine->error) return errno = machine->error;
        usleep(20000);
    }
    return false;
}

static bool fails_at_file(int fd, bool is_change) {
    if (!hangs(is_change)) return false;
    char link[32], path[sizeof machine->hanging_dir] = "";
    snprintf(link, sizeof link, "/proc/self/fd/%d", fd);
    return readlink(link, path, sizeof path - 1) > 0 && fails_at_path(path, is_change);
}

// Without the headers' declaration, which has a variable number of arguments.
int open_with_mode(const char *path, int flags, mode_t mode) __asm__("open64");
int open_with_mode(const char *path, int flags, mode_t mode) {
    if (fails_at_path(path, (flags & O_ACCMODE) != O_RDONLY)) return -1;
    if (machine && machine->memory_is_short && !strcmp(path, "/proc/meminfo")) path = getenv("MACHINE_MEMINFO");
    return NEXT(open64)(path, flags, mode);
}

#define READ false
#define CHANGE true
#define AT_PATH(type, name, kind, parameters, ...) type name parameters { return fails_at_path(path, kind) ? -1 : NEXT(name)(__VA_ARGS__); }
#define AT_FILE(type, name, kind, parameters, ...) type name parameters { return fails_at_file(fd, kind) ? -1 : NEXT(name)(__VA_ARGS__); }

void *opendir(const char *path) { return fails_at_path(path, READ) ? NULL : NEXT(opendir)(path); }
AT_PATH(int, statx, READ, (int dir, const char *path, int flags, unsigned mask, struct statx *to), dir, path, flags, mask, to)
AT_PATH(int, mkdir, CHANGE, (const char *path, mode_t mode), path, mode)
AT_PATH(int, rename, CHANGE, (const char *path, const char *to), path, to)
AT_PATH(int, unlink, CHANGE, (const char *path), path)
AT_FILE(ssize_t, read, READ, (int fd, void *to, size_t size), fd, to, size)
AT_FILE(ssize_t, pread64, READ, (int fd, void *to, size_t size, off64_t at), fd, to, size, at)
AT_FILE(ssize_t, write, CHANGE, (int fd, const void *from, size_t size), fd, from, size)
AT_FILE(ssize_t, writev, CHANGE, (int fd, const struct iovec *from, int count), fd, from, count)
AT_FILE(ssize_t, pwrite64, CHANGE, (int fd, const void *from, size_t size, off64_t at), fd, from, size, at)
AT_FILE(int, fsync, CHANGE, (int fd), fd)
AT_FILE(int, fdatasync, CHANGE, (int fd), fd)
