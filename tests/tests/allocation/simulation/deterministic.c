// Preloaded into the process of one seed. It replaces the clocks and the entropy source, which hash maps, `select!`,
// UIDs and jitter draw on, in our code and in libraries alike.
#include <stdint.h>
#include <stdlib.h>
#include <sys/types.h>
#include <time.h>

#define SECOND 1000000000

// Only sleeping advances the clocks.
static int64_t now = (int64_t)1800000000 * SECOND;

int clock_gettime(clockid_t clock, struct timespec *time) {
    *time = (struct timespec){.tv_sec = now / SECOND, .tv_nsec = now % SECOND};
    return 0;
}

int nanosleep(const struct timespec *length, struct timespec *left) {
    now += length->tv_sec * SECOND + length->tv_nsec;
    return 0;
}

int clock_nanosleep(clockid_t clock, int flags, const struct timespec *time, struct timespec *left) {
    if (flags & TIMER_ABSTIME) now = 0;
    return nanosleep(time, left);
}

ssize_t getrandom(void *buffer, size_t length, unsigned flags) {
    static uint64_t state;
    if (!state) state = strtoull(getenv("SIMULATION_CHILD"), NULL, 10) + 1;
    for (size_t i = 0; i < length; i++) {
        state = state * 6364136223846793005u + 1442695040888963407u;
        ((uint8_t *)buffer)[i] = state >> 56;
    }
    return length;
}
