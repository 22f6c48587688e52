"""Scenarios for UDP and name lookup."""

import socket

from observe import (
    BRIEF_S,
    HOST,
    attempt,
    keep,
    main,
    pending_error,
    readiness,
    scenario,
    settle,
    udp,
)


def unbound():
    return keep(socket.socket(type=socket.SOCK_DGRAM))


def refusing_address():
    """Return the address of a socket that accepts datagrams only from itself."""
    sock = udp()
    sock.connect(sock.getsockname())
    return sock.getsockname()


@scenario
def unconnected():
    sock = unbound()
    sock.setblocking(False)
    yield sock.getsockname(), attempt(sock.getpeername), readiness(sock)
    yield attempt(sock.recv, 1), attempt(sock.send, b"x"), attempt(sock.listen)
    yield attempt(sock.accept)
    yield attempt(sock.shutdown, socket.SHUT_RDWR), readiness(sock)


@scenario
def datagrams():
    a, b = udp(), udp()
    for data in (b"one", b"", b"three"):
        yield a.sendto(data, b.getsockname())
        settle()
    yield readiness(b), b.recv(2, socket.MSG_PEEK)
    data, sender = b.recvfrom(99)
    yield data, sender == a.getsockname(), b.recv(99), b.recv(99), readiness(b)
    b.settimeout(BRIEF_S)
    yield attempt(b.recvfrom, 1)


@scenario
def truncation():
    a, b = udp(), udp()
    for _ in range(5):
        a.sendto(b"0123456789", 0, b.getsockname())
    buffer = bytearray(3)
    yield b.recv(4), b.recvmsg(4)[:3], b.recvfrom_into(buffer)[0], buffer
    yield b.recv_into(buffer, 0, socket.MSG_TRUNC), b.recvmsg(10)[:3]


@scenario
def sizes():
    a, b = udp(), udp()
    yield attempt(a.sendto, bytes(65_508), b.getsockname())
    yield a.sendto(bytes(65_507), b.getsockname()), len(b.recv(70_000))
    yield a.sendmsg([b"a", b"b"], [], 0, b.getsockname()), b.recv(9)


@scenario
def implicit_bind():
    a, b = unbound(), udp()
    a.sendto(b"x", b.getsockname())
    yield a.getsockname()[0], b.recvfrom(1)[1] == (HOST, a.getsockname()[1])
    yield attempt(a.bind, (HOST, 0))
    a = unbound()
    a.connect(b.getsockname())
    yield a.getsockname()[0], a.getpeername() == b.getsockname()


@scenario
def connected_socket_filters_senders():
    a, b, other = udp(), udp(), udp()
    a.connect(b.getsockname())
    other.sendto(b"other", a.getsockname())
    settle()
    b.sendto(b"peer", a.getsockname())
    yield a.recv(9), a.send(b"x"), b.recv(9), a.sendall(b""), b.recv(9)
    yield a.sendto(b"y", other.getsockname()), other.recv(9)
    a.connect(other.getsockname())
    yield a.send(b"z"), other.recv(9)


@scenario
def refused():
    address = refusing_address()
    for collect in (lambda s: s.recv(1), lambda s: s.send(b"x"), pending_error):
        sock = udp()
        sock.setblocking(False)
        sock.connect(address)
        yield sock.send(b"x")
        settle()
        yield readiness(sock), attempt(collect, sock), readiness(sock), attempt(sock.recv, 1)
    sock = udp()
    sock.sendto(b"x", address)
    settle()
    yield readiness(sock), pending_error(sock)


@scenario
def full_receive_buffer_drops_datagrams():
    a, b = udp(), udp()
    b.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, 8192)
    b.setblocking(False)
    yield {a.sendto(bytes(1000), b.getsockname()) for _ in range(50)}
    settle()
    yield 0 < sum(attempt(b.recv, 1000) != "EAGAIN" for _ in range(50)) < 20


@scenario
def address_in_use():
    address = udp().getsockname()
    yield attempt(unbound().bind, address)
    first, second = unbound(), unbound()
    for sock in (first, second):
        sock.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
    first.bind((HOST, 0))
    yield attempt(second.bind, first.getsockname())


@scenario
def shut_down():
    a, b = udp(), udp()
    a.connect(b.getsockname())
    yield a.shutdown(socket.SHUT_WR), attempt(a.send, b"x"), readiness(a)
    yield a.shutdown(socket.SHUT_RD), a.recv(1), readiness(a)


@scenario
def address_lookup():
    lookup, inet, stream = socket.getaddrinfo, socket.AF_INET, socket.SOCK_STREAM
    yield lookup(HOST, 80), lookup(HOST.encode(), "80", type=stream)
    yield lookup(HOST, None, type=socket.SOCK_DGRAM), lookup(HOST, b"80", proto=6)
    yield sorted(set(lookup("localhost", 80, inet, stream))), lookup(None, 80, inet, stream)
    yield (
        lookup(None, 80, inet, stream, flags=socket.AI_PASSIVE),
        lookup("0.0.0.0", 0, 0, stream),
    )
    yield (
        lookup(HOST, 80, inet, stream, flags=socket.AI_CANONNAME),
        lookup("::1", 80, 0, stream),
    )
    yield (
        attempt(lookup, "localhost", 80, flags=socket.AI_NUMERICHOST),
        attempt(lookup, None, None),
    )
    yield attempt(lookup, HOST, "no-such-service"), attempt(lookup, HOST, 1.5)
    yield attempt(lookup, HOST, 80, socket.AF_INET6), attempt(lookup, 5, 80)


@scenario
def host_lookup():
    yield socket.gethostbyname(HOST), socket.gethostbyname("localhost")
    yield socket.gethostbyname_ex(HOST), socket.gethostbyaddr(HOST)[2]
    yield socket.getnameinfo((HOST, 80), socket.NI_NUMERICHOST | socket.NI_NUMERICSERV)
    yield socket.inet_aton(HOST), socket.inet_pton(socket.AF_INET6, "::1"), socket.htons(1)


main()
