/* Appends the length of each positioned read of a data file to the file READS, one a line. */
#include <fcntl.h>
#include <stdio.h>
#include <string.h>
#include <sys/syscall.h>
#include <unistd.h>

ssize_t pread64(int file, void *buffer, size_t bytes, off64_t offset) {
    char link[64], path[4096];
    snprintf(link, sizeof link, "/proc/self/fd/%d", file);
    ssize_t length = readlink(link, path, sizeof path);
    if (length > 5 && memcmp(path + length - 5, ".data", 5) == 0) {
        int log = open(READS, O_WRONLY | O_APPEND | O_CLOEXEC);
        if (log >= 0) {
            dprintf(log, "%zu\n", bytes);
            close(log);
        }
    }
    return syscall(SYS_pread64, file, buffer, bytes, offset);
}
