/* An LD_PRELOAD library that pauses a program at an exact point, also inside native code.
 *
 * The file $PAUSE_FILE contains "STEP_MS STEP [CALL GLOB]". Programs print "step N:" before
 * each step. Each step then takes STEP_MS, and STEP waits until the program handles a signal.
 * After SIGURG, it continues to the first CALL on a path that matches GLOB, and stays there:
 *
 *   open    before the file is opened for writing, or is replaced by a rename
 *   write   after half of the bytes of a write
 *
 * The line "slow start" takes as long as three steps.
 */
#define _GNU_SOURCE
#include <dlfcn.h>
#include <fcntl.h>
#include <fnmatch.h>
#include <limits.h>
#include <signal.h>
#include <stdarg.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/uio.h>
#include <unistd.h>

#define REAL(name) ((__typeof__(&name))dlsym(RTLD_NEXT, #name))

static int step_ms;
static int pause_step = -1;
static char pause_call[8];
static char pause_glob[128];
static volatile sig_atomic_t is_armed;

static void arm(int number) { is_armed = number; }

__attribute__((constructor)) static void configure(void) {
    FILE *file = fopen(getenv("PAUSE_FILE"), "r");
    if (fscanf(file, "%d %d %7s %127s", &step_ms, &pause_step, pause_call, pause_glob) > 0) {
        signal(SIGURG, arm);
    }
    fclose(file);
}

static void pause_in_save(void) {
    dprintf(STDOUT_FILENO, "\npaused in a save\n");
    for (;;) pause();
}

static void on_stdout(const void *data, size_t size) {
    char *text = strndup(data, size);
    if (strstr(text, "slow start")) usleep(3 * step_ms * 1000);
    const char *line = strstr(text, "step ");
    int step;
    if (line && sscanf(line, "step %d:", &step) == 1) {
        if (step == pause_step) {
            dprintf(STDOUT_FILENO, "\npaused in a step\n");
            while (!is_armed && !usleep(999999)) continue; /* Another thread may get SIGURG. */
        } else {
            usleep(step_ms * 1000);
        }
    }
    free(text);
}

static int matches(const char *call, const char *path) {
    return is_armed && !strcmp(call, pause_call) && !fnmatch(pause_glob, path, 0);
}

static int matches_write(int fd) {
    if (!is_armed) return 0;
    char link[32];
    char path[PATH_MAX] = "";
    snprintf(link, sizeof link, "/proc/self/fd/%d", fd);
    return readlink(link, path, sizeof path - 1) > 0 && matches("write", path);
}

int open64(const char *path, int flags, ...) {
    va_list arguments;
    va_start(arguments, flags);
    mode_t mode = va_arg(arguments, mode_t);
    va_end(arguments);
    if ((flags & O_ACCMODE) != O_RDONLY && matches("open", path)) pause_in_save();
    return REAL(open64)(path, flags, mode);
}

FILE *fopen64(const char *path, const char *mode) {
    if (mode[0] != 'r' && matches("open", path)) pause_in_save();
    return REAL(fopen64)(path, mode);
}

FILE *fopen(const char *path, const char *mode) { return fopen64(path, mode); }

int rename(const char *source, const char *target) {
    if (matches("open", target)) pause_in_save();
    return REAL(rename)(source, target);
}

ssize_t write(int fd, const void *data, size_t size) {
    if (matches_write(fd)) {
        REAL(write)(fd, data, size / 2);
        pause_in_save();
    }
    ssize_t written = REAL(write)(fd, data, size);
    if (fd == STDOUT_FILENO) on_stdout(data, size);
    return written;
}

ssize_t writev(int fd, const struct iovec *parts, int count) {
    if (matches_write(fd)) return write(fd, parts[0].iov_base, parts[0].iov_len);
    return REAL(writev)(fd, parts, count);
}

ssize_t pwrite64(int fd, const void *data, size_t size, off64_t offset) {
    if (matches_write(fd)) {
        REAL(pwrite64)(fd, data, size / 2, offset);
        pause_in_save();
    }
    return REAL(pwrite64)(fd, data, size, offset);
}

ssize_t pwrite(int fd, const void *data, size_t size, off_t offset) {
    return pwrite64(fd, data, size, offset);
}

size_t fwrite(const void *data, size_t size, size_t count, FILE *file) {
    if (is_armed && matches_write(fileno(file))) return write(fileno(file), data, size * count);
    return REAL(fwrite)(data, size, count, file);
}
