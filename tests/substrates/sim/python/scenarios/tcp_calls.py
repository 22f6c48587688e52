"""TCP scenarios."""

import errno
import fcntl
import os
import select
import socket
import stat
import struct
import termios
import threading
import time
from concurrent.futures import FIRST_COMPLETED, ThreadPoolExecutor, wait
from socket import SHUT_RD, SHUT_RDWR, SHUT_WR, SOL_SOCKET

from observe import (
    BRIEF_S,
    HOST,
    abort,
    attempt,
    connected,
    drain,
    fill,
    keep,
    listener,
    main,
    pending_error,
    readiness,
    refusing_address,
    scenario,
    settle,
    tcp,
)


@scenario
def unconnected():
    sock = tcp()
    yield sock.getsockname(), attempt(sock.getpeername), readiness(sock)
    yield attempt(sock.recv, 1), attempt(sock.send, b"x"), attempt(sock.accept)
    yield attempt(sock.shutdown, SHUT_RDWR), pending_error(sock)
    yield sock.family, sock.type, sock.proto, sock.gettimeout(), sock.get_inheritable()


@scenario
def closed():
    sock = tcp()
    sock.close()
    yield sock.fileno(), sock.close(), repr(sock), sock.detach()
    yield attempt(sock.recv, 1), attempt(sock.send, b"x"), attempt(sock.sendall, b"x")
    yield attempt(sock.accept), attempt(sock.listen), attempt(sock.bind, (HOST, 0))
    yield attempt(sock.getsockname), attempt(sock.getpeername), attempt(sock.dup)
    yield attempt(sock.connect, refusing_address()), attempt(sock.shutdown, SHUT_WR)
    yield attempt(pending_error, sock), attempt(sock.setblocking, False)
    yield attempt(sock.setsockopt, SOL_SOCKET, socket.SO_KEEPALIVE, 1)


@scenario
def invalid_arguments():
    sock, _ = connected()
    yield attempt(sock.recv, -1), attempt(sock.send, "text"), attempt(sock.shutdown, 7)
    yield attempt(sock.settimeout, -1), attempt(sock.settimeout, "1")
    yield attempt(sock.recv_into, bytearray(1), 2), attempt(sock.recv_into, b"readonly")
    yield attempt(tcp().bind, (HOST, 70000)), attempt(tcp().bind, HOST)
    yield attempt(tcp().bind, (HOST, "80")), attempt(tcp().bind, (HOST, 0, 0, 0))
    yield attempt(tcp().bind, [HOST, 0]), attempt(tcp().bind, (None, 0))


@scenario
def refused():
    address, sock = refusing_address(), tcp()
    yield attempt(sock.connect, address), readiness(sock), pending_error(sock)
    yield attempt(sock.recv, 1), attempt(sock.send, b"x"), attempt(sock.getpeername)
    yield attempt(sock.connect, address), errno.errorcode[tcp().connect_ex(address)]
    yield attempt(socket.create_connection, address, 5)
    sock.settimeout(5)
    yield [attempt(sock.connect, address) for _ in range(3)]


@scenario
def refused_without_blocking():
    address = refusing_address()
    for collect in (pending_error, lambda s: s.recv(1), lambda s: s.send(b"x")):
        sock = tcp()
        sock.setblocking(False)
        yield attempt(sock.connect, address)
        settle()
        yield readiness(sock), attempt(collect, sock), attempt(collect, sock), readiness(sock)
        yield attempt(sock.connect, address), attempt(sock.connect, address)
        settle()
        yield attempt(sock.connect, address)


@scenario
def connect_without_blocking():
    server, sock = listener(), tcp()
    sock.setblocking(False)
    yield attempt(sock.connect, server.getsockname())
    settle()
    yield readiness(sock), pending_error(sock), sock.getpeername() == server.getsockname()
    yield (
        attempt(sock.connect, server.getsockname()),
        attempt(sock.connect, server.getsockname()),
    )


@scenario
def connect_again_after_refusal():
    server, sock = tcp(), tcp()
    server.bind((HOST, 0))
    yield attempt(sock.connect, server.getsockname())
    server.listen()
    yield attempt(sock.connect, server.getsockname()), sock.send(b"x")
    yield keep(server.accept()[0]).recv(5)


@scenario
def listening():
    server = listener()
    server.setblocking(False)
    yield readiness(server), attempt(server.accept), attempt(server.listen, 3)
    yield attempt(server.recv, 1), attempt(server.send, b"x"), attempt(server.getpeername)
    yield attempt(server.connect, server.getsockname())
    yield server.getsockopt(SOL_SOCKET, socket.SO_ACCEPTCONN)
    client = keep(socket.create_connection(server.getsockname()))
    client.send(b"early")
    settle()
    yield readiness(server)
    accepted, address = server.accept()
    keep(accepted)
    yield address == client.getsockname() == accepted.getpeername(), address[0]
    yield accepted.getsockname() == server.getsockname(), accepted.gettimeout()
    yield accepted.recv(9), readiness(server), attempt(accepted.listen)
    yield attempt(client.bind, (HOST, 0)), attempt(client.accept)


@scenario
def accept_order():
    server = listener()
    clients = [keep(socket.create_connection(server.getsockname())) for _ in range(4)]
    settle()
    yield [keep((a := server.accept())[0]) and a[1] == c.getsockname() for c in clients]


@scenario
def listener_closed_before_accept():
    server = listener()
    client = keep(socket.create_connection(server.getsockname()))
    settle()
    server.close()
    settle()
    yield readiness(client), attempt(client.recv, 1), attempt(client.recv, 1)


@scenario
def listener_shut_down():
    server, results = listener(), []
    address = server.getsockname()
    thread = threading.Thread(target=lambda: results.append(attempt(server.accept)))
    thread.start()
    settle()
    yield attempt(server.shutdown, SHUT_WR), readiness(server)
    yield attempt(server.shutdown, SHUT_RDWR)
    thread.join()
    yield results, readiness(server), address[0]


@scenario
def client_gone_before_accept():
    for end in (socket.socket.close, abort):
        server = listener()
        client = socket.create_connection(server.getsockname())
        client.send(b"data")
        settle()
        end(client)
        settle()
        accepted = keep(server.accept()[0])
        yield readiness(accepted), [attempt(accepted.recv, 9) for _ in range(3)]


@scenario
def address_in_use():
    server = listener()
    address = server.getsockname()
    yield attempt(tcp().bind, address), attempt(server.bind, (HOST, 0))
    reusing = tcp()
    reusing.setsockopt(SOL_SOCKET, socket.SO_REUSEADDR, 1)
    yield attempt(reusing.bind, address), attempt(tcp().bind, ("0.0.0.0", address[1]))
    yield attempt(tcp().bind, refusing_address())
    server.close()
    yield attempt(tcp().bind, address)


@scenario
def reused_address():
    first, second = tcp(), tcp()
    for sock in (first, second):
        sock.setsockopt(SOL_SOCKET, socket.SO_REUSEADDR, 1)
    first.bind((HOST, 0))
    address = first.getsockname()
    yield attempt(second.bind, address), first.listen(), attempt(second.listen)
    keep(socket.create_connection(address))
    keep(first.accept()[0])
    first.close()
    yield attempt(tcp().bind, address), attempt(second.listen)


@scenario
def reused_port():
    first = keep(socket.create_server((HOST, 0), reuse_port=True))
    address = first.getsockname()
    second = keep(socket.create_server(address, reuse_port=True))
    first.close()
    keep(socket.create_connection(address)).send(b"x")
    yield keep(second.accept()[0]).recv(1)


@scenario
def addresses():
    sock = tcp()
    sock.bind(("localhost", 0))
    yield sock.getsockname()[0], sock.getsockname()[1] > 1023
    sock = tcp()
    sock.bind(("", 0))
    yield sock.getsockname()[0]
    server, source = listener(), tcp()
    source.bind((HOST, 0))
    before = source.getsockname()
    source.connect(("localhost", server.getsockname()[1]))
    yield source.getsockname() == before, source.getpeername()[0]


@scenario
def options():
    sock = tcp()
    for level, name in [
        (SOL_SOCKET, socket.SO_REUSEADDR),
        (SOL_SOCKET, socket.SO_KEEPALIVE),
        (socket.IPPROTO_TCP, socket.TCP_NODELAY),
    ]:
        yield sock.getsockopt(level, name), sock.setsockopt(level, name, 5)
        yield sock.getsockopt(level, name), sock.getsockopt(level, name, 4)
    for name in ("SO_TYPE", "SO_DOMAIN", "SO_PROTOCOL", "SO_ACCEPTCONN"):
        yield sock.getsockopt(SOL_SOCKET, getattr(socket, name))
    for name in (socket.SO_SNDBUF, socket.SO_RCVBUF):
        yield sock.getsockopt(SOL_SOCKET, name) > 4096
        sock.setsockopt(SOL_SOCKET, name, 8192)
        yield sock.getsockopt(SOL_SOCKET, name)
    yield sock.getsockopt(SOL_SOCKET, socket.SO_LINGER, 8)
    sock.setsockopt(SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 3))
    yield sock.getsockopt(SOL_SOCKET, socket.SO_LINGER, 8)
    yield attempt(sock.setsockopt, SOL_SOCKET, socket.SO_LINGER, 1)


@scenario
def stream():
    a, b = connected()
    yield readiness(a), attempt(b.recv, 1), a.send(b""), attempt(b.recv, 0)
    yield a.send(b"hello "), a.send(memoryview(b"world")), a.sendall(bytearray(b"!"))
    settle()
    yield readiness(b), b.recv(3, socket.MSG_PEEK), b.recv(2), b.recvfrom(2)
    buffer = bytearray(4)
    yield b.recv_into(buffer, 2), b.recvfrom_into(memoryview(buffer)[2:]), bytes(buffer)
    yield b.recv(99, socket.MSG_WAITALL), readiness(b)
    yield a.send(memoryview(bytes(8)).cast("i")), a.sendto(b"x", a.getpeername())


@scenario
def flags():
    a, b = connected(blocking=True)
    yield attempt(b.recv, 1, socket.MSG_DONTWAIT), a.send(b"ab", socket.MSG_NOSIGNAL)
    timer = threading.Timer(BRIEF_S, a.send, [b"cdef"])
    timer.start()
    yield b.recv(5, socket.MSG_WAITALL)
    timer.join()
    a.close()
    yield b.recv(5, socket.MSG_WAITALL), b.recv(5, socket.MSG_WAITALL)


@scenario
def messages():
    a, b = connected()
    yield a.sendmsg([b"ab", memoryview(b"cd")]), a.sendmsg(iter([b"ef", b"gh"])), a.sendmsg([])
    settle()
    first, second = bytearray(1), bytearray(2)
    yield b.recvmsg(3), b.recvmsg_into([first, second]), first, second


@scenario
def timeouts():
    a, b = connected()
    a.settimeout(BRIEF_S)
    yield attempt(a.recv, 1), a.gettimeout(), a.getblocking(), os.get_blocking(a.fileno())
    yield attempt(a.recv, 1, socket.MSG_DONTWAIT), attempt(a.sendall, bytes(30_000_000))
    yield len(b.recv(10))
    server = listener()
    server.settimeout(BRIEF_S)
    yield attempt(server.accept)
    socket.setdefaulttimeout(3)
    yield tcp().gettimeout(), socket.getdefaulttimeout()
    socket.setdefaulttimeout(None)
    yield keep(socket.socket(type=socket.SOCK_STREAM | socket.SOCK_NONBLOCK)).gettimeout()


@scenario
def kernel_timeouts():
    a, _ = connected(blocking=True)
    for name in (socket.SO_RCVTIMEO, socket.SO_SNDTIMEO):
        a.setsockopt(SOL_SOCKET, name, struct.pack("ll", 0, 4000))
    yield attempt(a.recv, 1), 0 < a.send(bytes(30_000_000)) < 30_000_000


@scenario
def full_buffers():
    a, b = connected()
    first = a.send(bytes(30_000_000))
    yield 0 < first < 30_000_000
    total = first + fill(a)
    yield readiness(b), b.send(b"x")
    yield drain(b, total) == total
    yield select.select([], [a], [], 5)[1] == [a], a.send(b"y")


@scenario
def blocking_send_is_complete():
    a, b = connected(blocking=True)
    data, results = bytes(range(256)) * 20_000, []
    thread = threading.Thread(target=lambda: (results.append(a.send(data)), a.close()))
    thread.start()
    with b.makefile("rb") as file:
        yield file.read() == data
    thread.join()
    yield results


@scenario
def close_with_unsent_data():
    a, b = connected()
    total = fill(a)
    a.close()
    yield drain(b, total) == total
    b.setblocking(True)
    yield b.recv(1)


@scenario
def reset_wakes_a_blocked_sender():
    a, b = connected(blocking=True)
    timer = threading.Timer(BRIEF_S, lambda: (b.recv(1), b.close()))
    timer.start()
    yield attempt(a.sendall, bytes(30_000_000)) in ("ECONNRESET", "EPIPE")
    timer.join()


@scenario
def half_close():
    a, b = connected()
    a.send(b"last")
    a.shutdown(SHUT_WR)
    settle()
    yield readiness(a), readiness(b), attempt(a.send, b"x"), attempt(a.shutdown, SHUT_WR)
    yield b.recv(9), b.recv(9), b.send(b"reply")
    b.shutdown(SHUT_WR)
    settle()
    yield readiness(a), readiness(b), a.recv(9), a.recv(9)
    yield [(attempt(s.shutdown, SHUT_RDWR), attempt(s.getpeername)) for s in (a, b)]


@scenario
def shut_down_for_reading():
    a, b = connected()
    a.shutdown(SHUT_RD)
    yield readiness(a), a.recv(1), b.send(b"late")
    settle()
    yield readiness(b), a.recv(9), a.recv(9)
    a.shutdown(SHUT_WR)
    settle()
    yield readiness(a), b.send(b"later")
    settle()
    yield readiness(a), readiness(b), attempt(a.recv, 9), attempt(b.send, b"x")


@scenario
def shutdown_wakes_a_blocked_reader():
    a, _ = connected(blocking=True)
    timer = threading.Timer(BRIEF_S, a.shutdown, [SHUT_RDWR])
    timer.start()
    yield a.recv(1)
    timer.join()


@scenario
def close_does_not_wake_a_blocked_reader():
    for timeout in (None, 5):
        a, b = connected()
        a.settimeout(timeout)
        with ThreadPoolExecutor() as pool:
            reading = pool.submit(attempt, a.recv, 9)
            time.sleep(0.02)
            a.close()
            settle()
            yield reading.done(), attempt(b.recv, 1), b.send(b"x"), reading.result(5)
        settle()
        yield attempt(b.recv, 1)


@scenario
def threads_share_a_socket_file():
    a, b = connected(blocking=True)
    with b.makefile("rb") as file, ThreadPoolExecutor() as pool:
        lines = [pool.submit(file.readline) for _ in range(2)]
        settle()
        a.send(b"one\n")
        wait(lines, return_when=FIRST_COMPLETED)
        a.send(b"two\n")
        yield sorted(line.result() for line in lines)


@scenario
def write_after_the_peer_closed():
    a, b = connected()
    b.send(b"bye")
    b.close()
    settle()
    yield readiness(a), a.getpeername()[0], a.send(b"x")
    settle()
    yield readiness(a), attempt(a.recv, 9), attempt(a.recv, 9), attempt(a.getpeername)
    yield attempt(a.send, b"x"), readiness(a), attempt(a.shutdown, SHUT_WR)


@scenario
def close_with_unread_data():
    for first in (lambda s: s.recv(1), lambda s: s.send(b"x"), pending_error):
        a, b = connected()
        a.send(b"unread")
        settle()
        b.close()
        settle()
        yield readiness(a), attempt(first, a), readiness(a)
        yield attempt(a.recv, 1), attempt(a.send, b"x"), attempt(a.getpeername)


@scenario
def zero_linger():
    a, b = connected()
    b.send(b"before")
    settle()
    abort(b)
    settle()
    yield readiness(a), [attempt(a.recv, 4) for _ in range(4)], attempt(a.send, b"x")


@scenario
def duplicates():
    a, b = connected()
    copy = keep(a.dup())
    yield copy.fileno() != a.fileno(), copy.getsockname() == a.getsockname(), copy.gettimeout()
    a.close()
    settle()
    yield attempt(b.recv, 1), copy.send(b"x")
    adopted = keep(socket.socket(fileno=copy.detach()))
    yield adopted.family, adopted.type, adopted.proto, adopted.gettimeout(), copy.fileno()
    yield attempt(adopted.recv, 1)  # the descriptor is still non-blocking
    other = keep(socket.fromfd(adopted.fileno(), socket.AF_INET, socket.SOCK_STREAM))
    adopted.close()
    other.close()
    settle()
    yield b.recv(9), b.recv(9)


@scenario
def dropped_socket_is_closed():
    server = listener()
    client = socket.create_connection(server.getsockname())
    accepted = keep(server.accept()[0])
    del client
    accepted.settimeout(5)
    yield accepted.recv(1)


@scenario
def socket_files():
    a, b = connected(blocking=True)
    writer, reader = a.makefile("w"), keep(b.makefile("rb"))
    a.close()
    writer.write("one\ntwo")
    writer.close()
    yield reader.readline(), reader.read(), a.fileno()


@scenario
def descriptor_calls():
    a, b = connected()
    yield os.write(a.fileno(), b"abc"), os.writev(a.fileno(), [b"d", b"e"])
    settle()
    yield os.read(b.fileno(), 2), stat.S_ISSOCK(os.fstat(a.fileno()).st_mode)
    yield (
        attempt(os.lseek, a.fileno(), 0, 0),
        attempt(os.fsync, a.fileno()),
        os.isatty(a.fileno()),
    )
    yield fcntl.ioctl(b, termios.FIONREAD, bytes(4))
    yield bool(fcntl.fcntl(a, fcntl.F_GETFL) & os.O_NONBLOCK), fcntl.fcntl(a, fcntl.F_GETFD)
    a.set_inheritable(True)
    yield a.get_inheritable()


@scenario
def send_file():
    a, b = connected(blocking=True)
    with open("sent", "w+b") as file:
        file.write(b"0123456789")
        file.flush()
        yield a.sendfile(file, 2, 5), file.tell(), b.recv(5, socket.MSG_WAITALL)
        yield os.sendfile(a.fileno(), file.fileno(), 8, 9), b.recv(9)


main()
