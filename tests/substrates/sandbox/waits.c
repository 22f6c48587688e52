/* Waits for an hour in each way that Linux offers, and prints each that takes another time. */
#define _GNU_SOURCE
#include <errno.h>
#include <linux/futex.h>
#include <poll.h>
#include <pthread.h>
#include <signal.h>
#include <stdint.h>
#include <stdio.h>
#include <sys/epoll.h>
#include <sys/select.h>
#include <sys/socket.h>
#include <sys/syscall.h>
#include <sys/time.h>
#include <sys/timerfd.h>
#include <sys/wait.h>
#include <time.h>
#include <unistd.h>

enum { HOUR = 3600 };
static int failures, ends[2];
static double began;
static volatile int signals, value;

static double seconds(clockid_t clock) {
    struct timespec now;
    clock_gettime(clock, &now);
    return now.tv_sec + now.tv_nsec / 1e9;
}

static void expect(const char *name, int is_right) {
    double took = seconds(CLOCK_MONOTONIC) - began;
    if (!is_right || took < HOUR - 0.01 || took > HOUR + 60) {
        printf("%s: result %s, after %.2f s\n", name, is_right ? "right" : "wrong", took);
        failures++;
    }
    began = seconds(CLOCK_MONOTONIC);
}

static struct timespec in_an_hour(clockid_t clock) {
    struct timespec time;
    clock_gettime(clock, &time);
    time.tv_sec += HOUR;
    return time;
}

static void on_signal(int number, siginfo_t *info, void *context) {
    signals++;
    value = info->si_value.sival_int;
}

static void timeouts(void) {
    struct timespec hour = {HOUR, 0}, deadline;
    struct pollfd readable = {ends[0], POLLIN};
    struct epoll_event event;
    struct timeval limit = {HOUR, 0};
    fd_set set;
    sigset_t none;
    int word = 0;
    char byte;
    pthread_mutex_t mutex = PTHREAD_MUTEX_INITIALIZER;
    pthread_cond_t condition = PTHREAD_COND_INITIALIZER;

    expect("nanosleep", syscall(SYS_nanosleep, &hour, NULL) == 0);
    expect("sleep", sleep(HOUR) == 0);
    deadline = in_an_hour(CLOCK_REALTIME);
    expect("clock_nanosleep", !clock_nanosleep(CLOCK_REALTIME, TIMER_ABSTIME, &deadline, NULL));
    expect("poll", poll(&readable, 1, HOUR * 1000) == 0);
    expect("ppoll", ppoll(&readable, 1, &hour, NULL) == 0);
    expect("epoll_wait", epoll_wait(epoll_create1(0), &event, 1, HOUR * 1000) == 0);
    FD_ZERO(&set);
    FD_SET(ends[0], &set);
    expect("select", !select(ends[0] + 1, &set, NULL, NULL, &limit) && !FD_ISSET(ends[0], &set));
    sigemptyset(&none);
    expect("sigtimedwait", sigtimedwait(&none, NULL, &hour) < 0 && errno == EAGAIN);
    expect("futex", syscall(SYS_futex, &word, FUTEX_WAIT, 0, &hour) < 0 && errno == ETIMEDOUT);
    deadline = in_an_hour(CLOCK_REALTIME);
    pthread_mutex_lock(&mutex);
    expect("condition", pthread_cond_timedwait(&condition, &mutex, &deadline) == ETIMEDOUT);
    limit.tv_sec = HOUR;
    setsockopt(ends[0], SOL_SOCKET, SO_RCVTIMEO, &limit, sizeof limit);
    expect("SO_RCVTIMEO", recv(ends[0], &byte, 1, 0) < 0 && errno == EAGAIN);
    expect("SO_RCVTIMEO again", recv(ends[0], &byte, 1, 0) < 0 && errno == EAGAIN);
}

static void timers(void) {
    struct sigaction action = {.sa_sigaction = on_signal, .sa_flags = SA_SIGINFO};
    struct sigevent event = {.sigev_notify = SIGEV_SIGNAL, .sigev_signo = SIGALRM};
    struct itimerval halves = {{HOUR / 2, 0}, {HOUR / 2, 0}}, off = {}, old;
    struct itimerspec setting = {.it_value = {HOUR, 0}};
    uint64_t count;
    timer_t timer;

    sigaction(SIGALRM, &action, NULL);
    alarm(HOUR);
    unsigned left = sleep(3 * HOUR);
    expect("alarm", signals == 1 && left > 2 * HOUR - 60 && left <= 2 * HOUR);
    setitimer(ITIMER_REAL, &halves, NULL);
    pause();
    pause();
    setitimer(ITIMER_REAL, &off, &old);
    expect("setitimer", signals == 3 && old.it_interval.tv_sec == HOUR / 2);
    event.sigev_value.sival_int = 7;
    timer_create(CLOCK_MONOTONIC, &event, &timer);
    timer_settime(timer, 0, &setting, NULL);
    pause();
    expect("timer_settime", signals == 4 && value == 7);
    int descriptor = timerfd_create(CLOCK_REALTIME, 0);
    setting.it_value = in_an_hour(CLOCK_REALTIME);
    timerfd_settime(descriptor, TFD_TIMER_ABSTIME, &setting, NULL);
    expect("timerfd_settime", read(descriptor, &count, sizeof count) > 0 && count == 1);
    struct itimerspec stopped = {0}, relative = {.it_value = {HOUR}};
    timerfd_settime(descriptor, 0, &relative, NULL);
    expect("relative timerfd_settime", read(descriptor, &count, sizeof count) > 0 && count == 1);
    relative.it_value.tv_sec = HOUR / 2;
    timerfd_settime(descriptor, 0, &relative, NULL);
    timerfd_settime(descriptor, 0, &stopped, NULL);
    struct pollfd timer_events = {descriptor, POLLIN};
    expect("stopped timerfd", poll(&timer_events, 1, HOUR * 1000) == 0);
}

/* The parent's wait is interrupted by a pause, and then by an ignored signal. */
static void interruptions(void) {
    struct epoll_event event;
    if (!fork()) {
        sleep(HOUR / 4);
        kill(getppid(), SIGSTOP);
        sleep(HOUR / 4);
        kill(getppid(), SIGCONT);
        sleep(HOUR / 4);
        _exit(0);
    }
    expect("interrupted epoll_wait", epoll_wait(epoll_create1(0), &event, 1, HOUR * 1000) == 0);
    wait(NULL);
}

int main(void) {
    struct timespec direct;
    socketpair(AF_UNIX, SOCK_STREAM, 0, ends);
    began = seconds(CLOCK_MONOTONIC);
    timeouts();
    timers();
    interruptions();
    sleep(HOUR);
    syscall(SYS_clock_gettime, CLOCK_REALTIME, &direct);
    expect("clock_gettime without the vDSO", seconds(CLOCK_REALTIME) - direct.tv_sec < 60);
    return failures;
}
