"""Stands for a web framework. The tests install it, so that it counts as a library."""

import contextlib
import threading


def serve(view, error_handler):
    try:
        return view()
    except Exception:  # noqa: BLE001
        return error_handler()


def serve_in_background(client):
    def store_session():
        client.set("key", "1")

    thread = threading.Thread(target=store_session)
    thread.start()
    thread.join()


def follow(view, target):
    """A test client that follows a redirect."""
    view()
    return target()


def quietly(function):
    def wrapper():
        with contextlib.suppress(Exception):
            function()

    return wrapper
