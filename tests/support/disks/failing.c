/* Preloaded library that makes writes fail or hang for files with a given path prefix.

   The file named by INTERTIE_DISK_FAULTS selects the fault. If it is missing, there is none:

       eio PATH       writing and syncing fail with EIO
       slow PATH N    syncing takes N seconds more

   The file is read on every call, so a fault can start and end while a process runs. */

#define _GNU_SOURCE
#include <dlfcn.h>
#include <errno.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <unistd.h>

/* Return the fault for this file: 0 for none, -1 for EIO, otherwise a delay in seconds. */
static int fault(int fd) {
    const char *path = getenv("INTERTIE_DISK_FAULTS");
    FILE *file = path ? fopen(path, "re") : NULL;
    if (!file) return 0;
    char kind[8] = "", directory[1024] = "", link[64], target[1024];
    int seconds = 0;
    int found = fscanf(file, "%7s %1023s %d", kind, directory, &seconds);
    fclose(file);
    snprintf(link, sizeof link, "/proc/self/fd/%d", fd);
    ssize_t length = readlink(link, target, sizeof target - 1);
    if (found < 2 || length < 0) return 0;
    target[length] = 0;
    if (strncmp(target, directory, strlen(directory))) return 0;
    return strcmp(kind, "eio") ? seconds : -1;
}

#define REAL(name) ((__typeof__(&name))dlsym(RTLD_NEXT, #name))

/* Preserve the caller's errno if there is no fault. */
#define REFUSE(fd)                   \
    int before = errno;              \
    int failing = fault(fd);         \
    errno = failing < 0 ? EIO : before; \
    if (failing < 0) return -1

ssize_t write(int fd, const void *data, size_t size) {
    REFUSE(fd);
    return REAL(write)(fd, data, size);
}

ssize_t pwrite(int fd, const void *data, size_t size, off_t at) {
    REFUSE(fd);
    return REAL(pwrite)(fd, data, size, at);
}

ssize_t pwrite64(int fd, const void *data, size_t size, off64_t at) {
    REFUSE(fd);
    return REAL(pwrite64)(fd, data, size, at);
}

int fsync(int fd) {
    REFUSE(fd);
    if (failing) sleep(failing);
    return REAL(fsync)(fd);
}

int fdatasync(int fd) {
    REFUSE(fd);
    if (failing) sleep(failing);
    return REAL(fdatasync)(fd);
}
