"""A program that executes the Python statements that it receives, and helpers for those."""

import os
import socket
import struct
import subprocess  # noqa: F401 - for the statements
import sys
import threading


def family_of(address):
    if isinstance(address, str):
        return socket.AF_UNIX
    return socket.AF_INET6 if ":" in address[0] else socket.AF_INET


def serve(address, answer=str, *, closes_first=False):
    """Answer each message in the background, and return the listening socket."""
    listener = socket.socket(family_of(address))
    listener.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
    listener.bind(address)
    listener.listen()

    def talk(connection):
        with connection:
            try:
                while message := connection.recv(4096):
                    connection.sendall(answer(message.decode()).encode())
                    if closes_first:
                        break
            except ConnectionError:
                pass

    def accept():
        try:
            while True:
                threading.Thread(target=talk, args=listener.accept()[:1], daemon=True).start()
        except OSError:
            pass

    threading.Thread(target=accept, daemon=True).start()
    return listener


def connect(address, kind=socket.SOCK_STREAM):
    connection = socket.socket(family_of(address), kind)
    try:
        connection.connect(address)
    except OSError:
        connection.close()
        raise
    return connection


def ask(connection, message="0\r\n"):
    os.write(connection.fileno(), message.encode())
    return connection.recv(4096).decode()


def call(address, message="0\r\n", *, end="close"):
    with connect(address) as connection:
        response = ask(connection, message)
        if end == "wait":
            connection.recv(1)
        if end == "reset":
            connection.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0))
    return response


def datagrams(host="127.0.0.1"):
    endpoint = socket.socket(family_of((host, 0)), socket.SOCK_DGRAM)
    endpoint.bind((host, 0))
    return endpoint


def execute(statements):
    variables = globals()
    try:
        exec(statements, variables)
    except Exception as error:  # noqa: BLE001
        return f"failed: {error!r}"
    return repr(variables.pop("result", None))


if __name__ == "__main__":
    serve(("127.0.0.1", int(sys.argv[1])), execute, closes_first=True)
    threading.Event().wait()
