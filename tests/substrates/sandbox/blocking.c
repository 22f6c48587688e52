/* Blocks in system calls while ignored signals arrive. Exits with 7 if none of them is disturbed. */
#define _GNU_SOURCE
#include <assert.h>
#include <errno.h>
#include <signal.h>
#include <stdlib.h>
#include <string.h>
#include <sys/epoll.h>
#include <sys/sem.h>
#include <sys/socket.h>
#include <sys/time.h>
#include <sys/uio.h>
#include <sys/wait.h>
#include <unistd.h>

enum { SIZE = 1 << 20, PIECE = SIZE / 8 };
static char sent[SIZE], received[SIZE];
static int ends[2];

static void handle(int number) { (void)number; }

/* The child transfers all data in pieces. Before each, it sends a signal and waits. */
static pid_t start_peer(int is_reading) {
    pid_t peer = fork();
    if (peer) return peer;
    alarm(30); /* it would block forever after a failure of its parent */
    for (int done = 0; done < SIZE; done += PIECE) {
        kill(getppid(), done / PIECE % 2 ? SIGCHLD : SIGUSR1);
        usleep(2000);
        if (is_reading) assert(recv(ends[1], received + done, PIECE, MSG_WAITALL) == PIECE);
        else assert(write(ends[1], sent + done, PIECE) == PIECE);
    }
    _exit(is_reading && memcmp(sent, received, SIZE));
}

static void expect_success(pid_t peer) {
    int status;
    assert(waitpid(peer, &status, 0) == peer && status == 0);
}

static pid_t start_signals(int number) {
    pid_t parent = getpid(), child = fork();
    while (!child && !kill(parent, number)) usleep(3000);
    if (!child) _exit(0);
    return child;
}

static void transfer(void) {
    struct iovec vectors[] = {{sent, 300000}, {sent, 0}, {sent + 300000, SIZE - 300000}};
    struct msghdr message = {.msg_iov = vectors, .msg_iovlen = 3};
    pid_t peer = start_peer(0);
    assert(recv(ends[0], received, SIZE, MSG_WAITALL) == SIZE && !memcmp(sent, received, SIZE));
    expect_success(peer);
    memset(received, 0, SIZE);
    struct iovec halves[] = {{received, 300000}, {received + 300000, SIZE - 300000}};
    struct msghdr incoming = {.msg_iov = halves, .msg_iovlen = 2};
    peer = start_peer(0);
    assert(recvmsg(ends[0], &incoming, MSG_WAITALL) == SIZE && !memcmp(sent, received, SIZE));
    expect_success(peer);
    memset(received, 0, SIZE);
    peer = start_peer(1);
    assert(write(ends[0], sent, SIZE) == SIZE);
    expect_success(peer);
    peer = start_peer(1);
    assert(send(ends[0], sent, SIZE, 0) == SIZE);
    expect_success(peer);
    peer = start_peer(1);
    assert(writev(ends[0], vectors, 3) == SIZE);
    expect_success(peer);
    peer = start_peer(1);
    assert(sendmsg(ends[0], &message, 0) == SIZE);
    expect_success(peer);
}

/* These calls would never return if each signal began their timeout again. */
static void time_out(void) {
    struct timeval limit = {0, 20000};
    struct timespec same_limit = {0, 20000000};
    struct epoll_event event;
    sigset_t none;
    sigemptyset(&none);
    setsockopt(ends[0], SOL_SOCKET, SO_RCVTIMEO, &limit, sizeof limit);
    assert(read(ends[0], received, 1) == -1 && errno == EAGAIN);
    assert(write(ends[1], sent, 2) == 2 && recv(ends[0], received, 4, MSG_WAITALL) == 2);
    assert(epoll_wait(epoll_create1(0), &event, 1, 20) == 0);
    assert(sigtimedwait(&none, NULL, &same_limit) == -1 && errno == EAGAIN);
}

/* The child waits, interrupts a timeout of 200 ms, and ends the call before a second one would. */
static pid_t start_late_peer(int semaphore) {
    pid_t peer = fork();
    if (peer) return peer;
    usleep(150000);
    kill(getppid(), SIGCHLD);
    usleep(190000);
    assert(write(ends[1], sent, 1) == 1);
    kill(getppid(), SIGRTMIN);
    _exit(semop(semaphore, &(struct sembuf){0, 1, 0}, 1));
}

static int expires(int call) {
    struct timespec limit = {0, 200000000};
    struct epoll_event event = {.events = EPOLLIN};
    sigset_t awaited;
    sigemptyset(&awaited);
    sigaddset(&awaited, SIGRTMIN);
    sigprocmask(SIG_BLOCK, &awaited, NULL);
    setsockopt(ends[0], SOL_SOCKET, SO_RCVTIMEO, &(struct timeval){0, 200000}, sizeof limit);
    int events = epoll_create1(0), semaphore = semget(IPC_PRIVATE, 1, 0600), has_expired;
    epoll_ctl(events, EPOLL_CTL_ADD, ends[0], &event);
    pid_t peer = start_late_peer(semaphore);
    if (call == 0) has_expired = recv(ends[0], received, 1, 0) < 0 && errno == EAGAIN;
    else if (call == 1) has_expired = epoll_wait(events, &event, 1, 200) == 0;
    else if (call == 2) has_expired = sigtimedwait(&awaited, NULL, &limit) < 0 && errno == EAGAIN;
    else has_expired = semtimedop(semaphore, &(struct sembuf){0, -1, 0}, 1, &limit) && errno == EAGAIN;
    expect_success(peer);
    semctl(semaphore, 0, IPC_RMID);
    recv(ends[0], received, 1, MSG_DONTWAIT);
    sigtimedwait(&awaited, NULL, &(struct timespec){0, 0});
    return has_expired;
}

/* A busy machine can delay one try, but a timeout that began again would fail all of them. */
static void keep_deadlines(void) {
    for (int call = 0; call < 4; call++)
        assert(expires(call) || expires(call) || expires(call) || expires(call));
    setsockopt(ends[0], SOL_SOCKET, SO_RCVTIMEO, &(struct timeval){0, 0}, sizeof(struct timeval));
}

int main(void) {
    struct epoll_event event;
    for (int i = 0; i < SIZE; i++) sent[i] = rand();
    signal(SIGUSR1, SIG_IGN);
    signal(SIGUSR2, handle);
    socketpair(AF_UNIX, SOCK_STREAM, 0, ends);
    transfer();
    keep_deadlines();
    pid_t ignored = start_signals(SIGWINCH);
    time_out();
    pid_t handled = start_signals(SIGUSR2);
    assert(epoll_wait(epoll_create1(0), &event, 1, -1) == -1 && errno == EINTR);
    ssize_t count = write(ends[0], sent, SIZE);
    assert(0 < count && count < SIZE);
    kill(ignored, SIGKILL);
    kill(handled, SIGKILL);
    return 7;
}
