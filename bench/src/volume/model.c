// A model of a cloud volume, in memory: a file for a loop device, served through FUSE.
//
//   model FILE SHARED BYTES
//
// Requests are served in the order of arrival. Each takes the longer of its bytes' time and its
// operations' time, where an operation has at most 256 KiB, and is answered after a fixed latency
// on top. Flushes and discards are free. There is no burst allowance, and neighbouring requests are
// not merged. SHARED is a file that holds `struct shared`.
#define _GNU_SOURCE
#include <errno.h>
#include <fcntl.h>
#include <linux/fuse.h>
#include <poll.h>
#include <signal.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/mman.h>
#include <sys/mount.h>
#include <sys/prctl.h>
#include <sys/stat.h>
#include <sys/uio.h>
#include <time.h>
#include <unistd.h>

#define MUST(x) do { if (!(x)) { perror(#x); exit(2); } } while (0)
#define RING 8192
#define PAGE 4096

static volatile struct shared {
    double bytes_a_second, operations_a_second, latency;  // The benchmark sets these at any time.
    double busy;
} *disk;

static struct pending { double due; uint64_t id, at; uint32_t size, is_read; } ring[RING];
static uint64_t bytes, first, next;
static char request[(1 << 20) + PAGE], *content;
static int fuse;

static double now(void) {
    struct timespec t;
    clock_gettime(CLOCK_MONOTONIC, &t);
    return t.tv_sec + t.tv_nsec / 1e9;
}

static double larger(double a, double b) { return a > b ? a : b; }

static void answer(uint64_t id, int error, void *body, size_t size) {
    struct fuse_out_header head = {sizeof head + size, -error, id};
    struct iovec parts[] = {{&head, sizeof head}, {body, size}};
    if (writev(fuse, parts, 2) < 0 && errno == ENODEV) exit(0);
}

#define ANSWER(id, type, ...) answer(id, 0, &(struct type){__VA_ARGS__}, sizeof(struct type))

// A read begins with the same fields as a write.
static void transfer(uint64_t id, int is_read, struct fuse_write_in *io) {
    static double free_at;
    MUST(io->offset + io->size <= bytes);
    if (!is_read) memcpy(content + io->offset, io + 1, io->size);
    int operations = (io->size + (256 << 10) - 1) >> 18;
    double cost = larger(io->size / disk->bytes_a_second, operations / disk->operations_a_second);
    disk->busy += cost;
    free_at = larger(free_at, now()) + cost;
    double due = free_at + disk->latency;
    ring[next++ % RING] = (struct pending){due, id, io->offset, io->size, is_read};
}

static void discard(uint64_t id, struct fuse_fallocate_in *hole) {
    MUST(hole->offset + hole->length <= bytes);
    if ((hole->offset | hole->length) % PAGE) memset(content + hole->offset, 0, hole->length);
    else MUST(!madvise(content + hole->offset, hole->length, MADV_DONTNEED));
    answer(id, 0, 0, 0);
}

static void serve(struct fuse_in_header *head) {
    uint64_t id = head->unique;
    switch (head->opcode) {
    case FUSE_INIT:
        ANSWER(id, fuse_init_out, 7, 31, .max_write = 1 << 20, .max_pages = 256,
               .flags = FUSE_ASYNC_READ | FUSE_ASYNC_DIO | FUSE_BIG_WRITES | FUSE_MAX_PAGES,
               .max_background = RING / 2, .congestion_threshold = RING / 2);
        break;
    case FUSE_GETATTR: case FUSE_SETATTR:
        ANSWER(id, fuse_attr_out, 3600, .attr = {1, bytes, .mode = S_IFREG | 0600, .nlink = 1});
        break;
    case FUSE_OPEN: ANSWER(id, fuse_open_out, 0); break;
    case FUSE_STATFS: ANSWER(id, fuse_statfs_out, .st.bsize = PAGE); break;
    case FUSE_FORGET: case FUSE_BATCH_FORGET: case FUSE_INTERRUPT: break;
    case FUSE_READ: transfer(id, 1, (void *)(head + 1)); break;
    case FUSE_WRITE: transfer(id, 0, (void *)(head + 1)); break;
    case FUSE_FALLOCATE: discard(id, (void *)(head + 1)); break;
    default: answer(id, ENOSYS, 0, 0);
    }
}

int main(int count, char **words) {
    MUST(count == 4);
    prctl(PR_SET_PDEATHSIG, SIGKILL);
    bytes = atoll(words[3]);
    int access = PROT_READ | PROT_WRITE;
    content = mmap(0, bytes, access, MAP_PRIVATE | MAP_ANONYMOUS | MAP_NORESERVE, -1, 0);
    disk = mmap(0, sizeof *disk, access, MAP_SHARED, open(words[2], O_RDWR), 0);
    MUST(content != MAP_FAILED && disk != MAP_FAILED);
    MUST((fuse = open("/dev/fuse", O_RDWR | O_NONBLOCK)) >= 0);
    char options[99];
    sprintf(options, "fd=%d,rootmode=100000,user_id=0,group_id=0,allow_other", fuse);
    MUST(!mount("model", words[1], "fuse", 0, options));
    puts("mounted"), fflush(stdout);
    for (;;) {
        for (; first < next && ring[first % RING].due <= now(); first++) {
            struct pending one = ring[first % RING];
            if (one.is_read) answer(one.id, 0, content + one.at, one.size);
            else ANSWER(one.id, fuse_write_out, one.size);
        }
        if (read(fuse, request, sizeof request) >= 0) {
            serve((void *)request);
        } else if (errno == ENODEV) {
            return 0;
        } else {
            double left = first < next ? larger(ring[first % RING].due - now(), 0) : 1;
            struct timespec wait = {left, (left - (long)left) * 1e9};
            ppoll(&(struct pollfd){fuse, POLLIN}, 1, &wait, 0);
        }
    }
}
