"""Scenarios for socket pairs, pipes, select, poll and epoll."""

import os
import select
import selectors
import socket
import stat
import threading
from select import EPOLLET, EPOLLIN, EPOLLONESHOT, EPOLLOUT

from observe import (
    BRIEF_S,
    Descriptor,
    attempt,
    connected,
    drain,
    fill,
    flag_names,
    keep,
    listener,
    main,
    pair,
    pipe,
    readiness,
    scenario,
    settle,
    tcp,
    udp,
)


def events(poller, timeout=0):
    return [flag_names(mask) for _, mask in poller.poll(timeout)]


@scenario
def socket_pair():
    a, b = pair()
    yield a.family, a.type, a.getsockname(), a.getpeername(), readiness(a)
    yield a.send(b"abc"), readiness(b), b.recvfrom(2), b.recv(2), attempt(b.recv, 1)
    yield attempt(a.setsockopt, socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
    a.shutdown(socket.SHUT_WR)
    yield readiness(a), readiness(b), b.recv(1), attempt(a.send, b"x"), b.send(b"y")
    b.close()
    yield readiness(a), a.recv(9), a.recv(9)


@scenario
def socket_pair_closed():
    a, b = pair()
    b.close()
    yield readiness(a), attempt(a.send, b"x"), a.recv(1), attempt(a.shutdown, socket.SHUT_WR)
    a, b = pair()
    a.send(b"unread")
    b.close()
    yield readiness(a), attempt(a.recv, 1), attempt(a.recv, 1)
    a, b = pair()
    b.shutdown(socket.SHUT_RD)
    yield readiness(a), readiness(b), attempt(a.send, b"x")


@scenario
def socket_pair_full():
    a, b = pair()
    total = fill(a)
    yield readiness(a), drain(b, total) == total, readiness(a)


@scenario
def pipes():
    reader, writer = pipe()
    yield readiness(reader), readiness(writer), attempt(reader.recv, 1), reader.recv(0)
    yield attempt(reader.send, b"x"), attempt(writer.recv, 1), writer.send(b"abc")
    yield readiness(reader), reader.recv(2), stat.S_ISFIFO(os.fstat(reader.fileno()).st_mode)
    yield attempt(socket.socket, fileno=reader.fileno()), os.get_inheritable(reader.fileno())
    writer.close()
    yield readiness(reader), reader.recv(9), readiness(reader), reader.recv(9)
    reader, writer = pipe()
    number = reader.fileno()
    reader.close()
    yield attempt(os.close, number), attempt(os.read, number, 1)
    yield readiness(writer), attempt(writer.send, b"x")


@scenario
def full_pipe():
    reader, writer = pipe()
    yield writer.send(bytes(100_000)), attempt(writer.send, b"x"), readiness(writer)
    yield len(reader.recv(100)), attempt(writer.send, bytes(200)), readiness(writer)
    yield len(reader.recv(100_000)), readiness(writer)


@scenario
def blocking_pipe():
    reader, writer = pipe(blocking=True)
    copy, results = Descriptor(os.dup(writer.fileno())), []
    writer.close()
    thread = threading.Thread(
        target=lambda: (results.append(copy.send(bytes(200_000))), copy.close())
    )
    thread.start()
    yield sum(map(len, iter(lambda: reader.recv(50_000), b"")))
    thread.join()
    yield results


@scenario
def pipe_files():
    reading, writing = os.pipe2(os.O_CLOEXEC)
    with os.fdopen(writing, "w") as file:
        file.write("one\ntwo")
    with open(reading, "rb") as file:
        yield file.readline(), file.read(), file.seekable(), file.fileno() == reading
    yield attempt(os.close, reading)


@scenario
def replaced_descriptor():
    first, writer = pipe()
    second, other_writer = pipe()
    yield os.dup2(first.fileno(), second.fileno()) == second.fileno()
    yield writer.send(b"x"), second.recv(1), attempt(other_writer.send, b"x")


@scenario
def event_descriptor():
    counter = keep(Descriptor(os.eventfd(0, os.EFD_NONBLOCK)))
    yield readiness(counter), attempt(os.eventfd_read, counter.fileno())
    os.eventfd_write(counter.fileno(), 2)
    counter.send((3).to_bytes(8, "little"))
    yield readiness(counter), os.eventfd_read(counter.fileno()), readiness(counter)


@scenario
def lowest_descriptor_is_reused():
    first, _ = tcp(), tcp()
    number = first.fileno()
    first.close()
    yield tcp().fileno() == number, number < 1024


@scenario
def select_arguments():
    a, b = pair()
    a.send(b"x")
    yield select.select([], [], [], 0), select.select([a], [], [], BRIEF_S)
    yield select.select((a, b.fileno()), {a}, [], None) == ([b.fileno()], [a], [])
    yield attempt(select.select, [a], [], [], -1), attempt(select.select, ["a"], [], [], 0)
    number = b.fileno()
    b.close()
    yield attempt(select.select, [b], [], [], 0), attempt(select.select, [number], [], [], 0)


@scenario
def regular_files():
    with open("polled", "w") as file:
        yield [len(ready) for ready in select.select([file], [file], [file], 0)]
        poller = select.poll()
        poller.register(file)
        yield events(poller), attempt(keep(select.epoll()).register, file)


@scenario
def poll_registration():
    a, b = pair()
    poller = select.poll()
    yield poller.poll(1), attempt(poller.unregister, a), attempt(poller.modify, a, 1)
    poller.register(a)
    yield events(poller, None), events(poller, -1)
    poller.register(a, select.POLLIN)
    yield events(poller, 1.5)
    poller.modify(a, 0)
    b.close()
    yield events(poller)
    a.close()
    yield events(poller)


@scenario
def epoll_registration():
    a, b = pair()
    poller = select.epoll()
    yield attempt(poller.unregister, a), attempt(poller.modify, a, EPOLLIN), poller.closed
    poller.register(a)
    poller.register(b)
    yield attempt(poller.register, a), attempt(poller.register, poller), events(poller, -1)
    yield (
        attempt(poller.poll, 0, 0),
        attempt(poller.register, 999),
        attempt(poller.register, -1),
    )
    yield len({poller.poll(0, 1)[0][0] for _ in range(50)})  # no descriptor starves
    number = a.fileno()
    a.close()
    yield events(poller), attempt(poller.unregister, number)
    reused = tcp()
    yield reused.fileno() == number, attempt(poller.modify, reused, 1), poller.register(reused)
    poller.close()
    yield poller.closed, attempt(poller.poll, 0), attempt(poller.fileno), poller.close()


@scenario
def epoll_keeps_a_duplicated_descriptor():
    a, _ = pair()
    poller, copy = keep(select.epoll()), a.dup()
    poller.register(a, EPOLLOUT)
    a.close()
    yield events(poller)
    copy.close()
    yield events(poller)


@scenario
def edge_triggered():
    for a, b in (connected(), pair(), pipe()[::-1]):
        poller = keep(select.epoll())
        poller.register(b, EPOLLIN | EPOLLET)
        yield events(poller)
        for _ in range(2):
            a.send(b"xy")
            settle()
            yield events(poller), events(poller), b.recv(1), events(poller)
        poller.modify(b, EPOLLIN | EPOLLET)
        yield events(poller), events(poller), b.recv(9)
        a.close()
        settle()
        yield events(poller), events(poller)


@scenario
def edge_triggered_writing():
    a, b = connected()
    poller = keep(select.epoll())
    poller.register(a, EPOLLOUT | EPOLLET)
    yield events(poller), a.send(b"x")
    settle()
    yield events(poller)
    total = 1 + fill(a)
    yield drain(b, total) == total, events(poller, 5)


@scenario
def edge_triggered_arrivals():
    server, receiver = listener(), udp()
    poller = keep(select.epoll())
    for sock in (server, receiver):
        poller.register(sock, EPOLLIN | EPOLLET)
    for _ in range(2):
        tcp().connect(server.getsockname())
        yield events(poller, 5), events(poller)
        udp().sendto(b"x", receiver.getsockname())
        yield events(poller, 5), events(poller)


@scenario
def one_shot():
    a, b = pair()
    poller = keep(select.epoll())
    poller.register(b, EPOLLIN | EPOLLONESHOT)
    a.send(b"x")
    yield events(poller), events(poller)
    a.close()
    yield events(poller), attempt(poller.register, b)
    poller.modify(b, EPOLLIN | EPOLLONESHOT)
    yield events(poller), events(poller)


@scenario
def nested_epoll():
    a, b = pair()
    poller = keep(select.epoll())
    poller.register(b, EPOLLIN)
    yield readiness(poller)
    threading.Timer(BRIEF_S, a.send, [b"x"]).start()
    yield select.select([poller], [], [], 5)[0] == [poller], readiness(poller)


@scenario
def registration_wakes_a_blocked_epoll():
    a, _ = pair()
    poller = keep(select.epoll())
    threading.Timer(BRIEF_S, poller.register, [a, EPOLLOUT]).start()
    yield events(poller, 5)


@scenario
def every_selector():
    yield selectors.DefaultSelector.__name__
    for kind in (selectors.SelectSelector, selectors.PollSelector, selectors.EpollSelector):
        a, b = connected()
        with kind() as selector:
            selector.register(b, selectors.EVENT_READ, "data")
            yield selector.select(0.001), a.send(b"x")
            yield [(key.data, mask) for key, mask in selector.select(5)]
            selector.modify(b, selectors.EVENT_WRITE)
            yield [mask for _, mask in selector.select()]


main()
