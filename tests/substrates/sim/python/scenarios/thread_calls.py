# ruff: noqa: TID251
"""Scenarios for threads and asyncio. Their results do not depend on the schedule."""

import _thread
import asyncio
import atexit
import contextvars
import decimal
import functools
import gc
import logging
import multiprocessing
import os
import queue
import signal
import sys
import threading
import time
import traceback
import warnings
import weakref
from concurrent import futures

import greenlet
from observe import BRIEF_S, HOST, attempt, main, scenario, settle


def started(target, *arguments, **options):
    thread = threading.Thread(target=target, args=arguments, **options)
    thread.start()
    return thread


def in_thread(function, *arguments, **options):
    results = []
    started(lambda: results.append(attempt(function, *arguments, **options))).join()
    return results[0]


@scenario
def locks():
    lock = threading.Lock()
    yield lock.locked(), attempt(lock.release), lock.acquire(), lock.locked()
    yield lock.acquire(False), lock.acquire(timeout=0), lock.acquire(timeout=BRIEF_S)
    yield attempt(lock.acquire, False, 1), attempt(lock.acquire, timeout=-2)
    yield attempt(lock.acquire, timeout=1e30), attempt(lock.acquire, timeout=None)
    yield in_thread(lock.release), lock.__enter__(), repr(lock).split(" at ")[0]
    yield isinstance(lock, _thread.LockType), weakref.ref(lock)() is lock


@scenario
def reentrant_locks():
    lock = threading.RLock()
    yield attempt(lambda: lock.locked())  # since Python 3.14
    yield attempt(lock.release), lock.acquire(), lock.acquire(False)
    yield in_thread(lambda: lock.locked())
    yield in_thread(lock.acquire, timeout=BRIEF_S), in_thread(lock.release)
    lock.release()
    yield in_thread(lock.acquire, False)
    lock.release()
    yield in_thread(lock.acquire, False)


@scenario
def mutual_exclusion():
    lock, counter = threading.Lock(), [0]

    def increment():
        for _ in range(5):
            with lock:
                value = counter[0]
                time.sleep(0)
                counter[0] = value + 1

    for thread in [started(increment) for _ in range(4)]:
        thread.join()
    yield counter


@scenario
def cached_property():
    class Holder:
        @functools.cached_property
        def value(self):
            calls.append(1)
            settle()

    holder, calls = Holder(), []
    for thread in [started(lambda: holder.value) for _ in range(2)]:
        thread.join()
    yield len(calls) == 1 or sys.version_info >= (3, 12)  # later versions have no lock


@scenario
def conditions():
    condition, items = threading.Condition(), []
    yield attempt(condition.wait), attempt(condition.notify)

    def produce():
        with condition:
            items.append(1)
            condition.notify_all()

    with condition, condition:
        yield condition.wait(BRIEF_S)
        started(produce)
        yield condition.wait_for(lambda: items, 5)


@scenario
def events_semaphores_and_barriers():
    event, semaphore = threading.Event(), threading.BoundedSemaphore(1)
    yield event.wait(BRIEF_S), event.wait(-1), in_thread(event.set), event.wait()
    yield attempt(semaphore.release), semaphore.acquire(), semaphore.acquire(timeout=BRIEF_S)
    barrier, positions = threading.Barrier(3), []
    for thread in [started(lambda: positions.append(barrier.wait())) for _ in range(3)]:
        thread.join()
    yield sorted(positions), attempt(barrier.wait, BRIEF_S), barrier.broken


@scenario
def thread_local_data():
    class Counter(threading.local):
        def __init__(self, start):
            self.value = start

    plain, counter, references = threading.local(), Counter(3), []
    plain.value = counter.value = 9
    yield in_thread(lambda: plain.value), in_thread(lambda: counter.value), plain.__dict__

    def store():
        plain.value = threading.Event()
        references.append(weakref.ref(plain.value))

    in_thread(store)
    settle()
    gc.collect()
    yield references[0](), plain.value, attempt(threading.local, 1)


@scenario
def life_cycle():
    release = threading.Event()
    thread = threading.Thread(target=release.wait, name="worker")
    yield thread.ident, thread.is_alive(), attempt(thread.join), thread.daemon
    thread.start()
    yield attempt(thread.start), thread.join(BRIEF_S), thread.is_alive(), thread.join(0)
    yield thread in threading.enumerate(), attempt(setattr, thread, "daemon", True)
    yield thread.ident != threading.get_ident(), thread.native_id != threading.get_native_id()
    yield thread.ident in sys._current_frames()
    joiners = [started(thread.join) for _ in range(2)]
    release.set()
    yield [joiner.join() for joiner in joiners], thread.join(), thread.is_alive()
    yield thread in threading.enumerate(), repr(thread).split()[1]


@scenario
def current_thread():
    me = threading.current_thread()
    yield me.name, me is threading.main_thread(), me.ident == threading.get_ident()
    yield attempt(me.join), me.native_id == os.getpid(), me.is_alive()
    yield in_thread(lambda: threading.current_thread() is me)
    yield in_thread(
        lambda: logging.makeLogRecord({}).thread == threading.current_thread().ident
    )
    yield in_thread(signal.signal, signal.SIGUSR1, signal.SIG_IGN)
    yield in_thread(lambda: any(f.name == "main" for f in traceback.extract_stack()))


@scenario
def uncaught_exceptions():
    caught = []
    threading.excepthook = lambda failure: caught.append(
        (failure.exc_type, failure.thread.name)
    )
    started(lambda: 1 / 0, name="failing").join()
    started(sys.exit, name="exiting").join()
    threading.excepthook = threading.__excepthook__
    yield caught
    try:
        raise KeyError
    except KeyError:
        yield in_thread(sys.exc_info)


@scenario
def low_level_threads():
    done, results = _thread.allocate_lock(), []
    done.acquire()

    def run(value, *, other):
        results.append((value, other, _thread.get_ident(), threading.current_thread().daemon))
        done.release()
        _thread.exit()

    ident = _thread.start_new_thread(run, (1,), {"other": 2})
    yield done.acquire(), results == [(1, 2, ident, True)]
    yield attempt(_thread.start_new_thread, 1, ()), attempt(_thread.start_new_thread, run, 1)


@scenario
def queues():
    for kind in (queue.Queue, queue.SimpleQueue, queue.LifoQueue):
        items = kind()
        yield attempt(items.get, timeout=BRIEF_S), attempt(items.get_nowait)
        started(items.put, 1)
        yield items.get(), items.empty()
    bounded = queue.Queue(1)
    yield bounded.put(1), attempt(bounded.put, 2, timeout=BRIEF_S)
    started(lambda: (bounded.get(), bounded.task_done()))
    yield bounded.join()


@scenario
def simple_queues():
    items, taken = queue.SimpleQueue[int](), []
    yield attempt(items.get, timeout=-1), attempt(items.get, False, -1)
    yield attempt(items.get, timeout=0), attempt(queue.SimpleQueue, 1), repr(queue.Empty)
    readers = [started(lambda: taken.append(items.get())) for _ in range(2)]
    weakref.finalize(threading.Event(), items.put, 1)
    yield items.put_nowait(2), [reader.join() for reader in readers], sorted(taken)
    yield items.put(3, False, -1), items.qsize(), items.get(timeout=0), items.empty()


@scenario
def pools():
    release = threading.Event()
    with futures.ThreadPoolExecutor(2) as pool:
        yield list(pool.map(abs, range(-3, 1))), attempt(pool.submit(int, "x").result)
        blocked = [pool.submit(release.wait) for _ in range(3)]
        yield attempt(blocked[0].result, BRIEF_S), blocked[2].cancel()
        release.set()
        yield [future.result() for future in futures.as_completed(blocked[:2])]
    yield attempt(pool.submit, abs, 1)


@scenario
def timers():
    fired = []
    cancelled = threading.Timer(30, fired.append, ["cancelled"])
    timer = threading.Timer(BRIEF_S, fired.append, ["fired"])
    for thread in (cancelled, timer):
        thread.start()
    cancelled.cancel()
    yield cancelled.join(), timer.join(), fired


@scenario
def busy_waiting():
    flag = []
    threading.Timer(BRIEF_S, flag.append, [1]).start()
    while not flag:
        time.sleep(0)
    event = threading.Event()
    threading.Timer(BRIEF_S, event.set).start()
    while not event.wait(0):
        pass
    yield flag


@scenario
def context_variables():
    variable = contextvars.ContextVar("variable", default="default")
    variable.set("main")
    yield in_thread(variable.get), in_thread(variable.set, 1) and variable.get()
    yield in_thread(contextvars.copy_context().run, variable.get)
    with decimal.localcontext(prec=3):
        yield in_thread(lambda: decimal.getcontext().prec)


@scenario
def event_loops_in_two_threads():
    async def identify():
        loop, task = asyncio.get_running_loop(), asyncio.current_task()
        for _ in range(3):
            await asyncio.sleep(0.001)
            assert (asyncio.get_running_loop(), asyncio.current_task()) == (loop, task)
        return loop

    async def outer():
        other = asyncio.new_event_loop()
        thread = started(other.run_forever)
        remote = asyncio.wrap_future(asyncio.run_coroutine_threadsafe(identify(), other))
        loops = await asyncio.gather(identify(), remote)
        other.call_soon_threadsafe(other.stop)
        thread.join()
        other.close()
        return loops == [asyncio.get_running_loop(), other], in_thread(asyncio.get_running_loop)

    yield asyncio.run(outer()), in_thread(asyncio.get_event_loop)


@scenario
def asyncio_with_threads():
    variable, finalized = contextvars.ContextVar("variable"), []

    async def numbers():
        try:
            yield 1
        finally:
            finalized.append(True)

    async def run():
        variable.set("task")
        await anext(generator)
        hooks = await asyncio.to_thread(sys.get_asyncgen_hooks)
        nested = await asyncio.to_thread(asyncio.run, asyncio.sleep(0.001, "nested"))
        return await asyncio.to_thread(variable.get), tuple(hooks), nested

    generator = numbers()
    yield asyncio.run(run()), finalized


@scenario
def asyncio_streams():
    async def echo(reader, writer):
        while data := await reader.read(100_000):
            writer.write(data)
            await writer.drain()
        writer.close()

    async def run():
        loop = asyncio.get_running_loop()
        loop.add_signal_handler(signal.SIGTERM, print)
        async with await asyncio.start_server(echo, HOST, 0) as server:
            reader, writer = await asyncio.open_connection(*server.sockets[0].getsockname())
            timeout = await asyncio.gather(
                asyncio.wait_for(reader.read(1), BRIEF_S), return_exceptions=True
            )
            writer.writelines([data, data])
            writer.write_eof()
            echoed = await reader.read()
            writer.close()
            await writer.wait_closed()
        return timeout, echoed == data * 2, loop.remove_signal_handler(signal.SIGTERM)

    data = bytes(range(256)) * 1000
    yield asyncio.run(run())


@scenario
def asyncio_datagrams():
    class Receiver(asyncio.DatagramProtocol):
        def __init__(self):
            self.received = asyncio.Queue()

        def datagram_received(self, data, address):
            self.received.put_nowait(data)

    async def run():
        create = asyncio.get_running_loop().create_datagram_endpoint
        server, receiver = await create(Receiver, local_addr=(HOST, 0))
        client, _ = await create(Receiver, remote_addr=server.get_extra_info("sockname"))
        client.sendto(b"x")
        data = await receiver.received.get()
        server.close()
        client.close()
        return data

    yield asyncio.run(run())


@scenario
def lock_types():
    yield [type(it).__module__ for it in (threading.Lock(), threading.RLock())]


@scenario
def multiprocessing_locks():
    event, queued = multiprocessing.Event(), multiprocessing.Queue()
    yield event.wait(BRIEF_S), attempt(queued.get, timeout=BRIEF_S)
    started(lambda: (settle(), event.set(), queued.put(1)))
    yield event.wait(5), queued.get(timeout=5)
    for lock in (multiprocessing.RLock(), multiprocessing.Lock()):
        yield attempt(lock.release), lock.acquire(), lock.acquire(timeout=BRIEF_S)
        with futures.ThreadPoolExecutor() as pool:
            yield pool.submit(lock.acquire, False).result()
            yield pool.submit(attempt, lock.release).result()
        yield [attempt(lock.release) for _ in range(3)]
    semaphore = multiprocessing.Semaphore(0)
    waiter = started(semaphore.acquire)
    settle()
    warnings.filterwarnings("ignore", "This process .* is multi-threaded")
    if not (child := os.fork()):
        semaphore.release()
        os._exit(0)
    waiter.join(5)
    yield os.waitpid(child, 0)[1], waiter.is_alive(), semaphore.get_value()


@scenario
def greenlets_belong_to_their_thread():
    local, seen = threading.local(), []

    def inner():
        settle()
        seen.append((local.name, threading.current_thread().name))

    def outer():
        local.name = threading.current_thread().name
        greenlet.greenlet(inner).switch()

    for thread in [started(outer, name=name) for name in "ab"]:
        thread.join()
    yield sorted(seen)


@scenario
def identifiers():
    received, ident = [], threading.get_ident()
    signal.signal(signal.SIGUSR1, lambda number, _: received.append(number))
    signal.pthread_kill(ident, signal.SIGUSR1)
    yield received, time.clock_gettime(time.pthread_getcpuclockid(ident)) > 0
    process = f"/proc/{os.getpid()}"
    with open(f"{process}/statm") as file:
        yield len(file.read().split()), "stat" in os.listdir(process), os.path.isdir(process)
    yield os.readlink(f"{process}/exe") == os.path.realpath(sys.executable)


@scenario
def redirected_output():
    saved = os.dup(2)
    with open("errors", "w+") as file:
        os.dup2(file.fileno(), 2)
        print("redirected", file=sys.stderr, flush=True)
        os.dup2(saved, 2)
        file.seek(0)
        yield file.read()


@scenario
def signals():
    received = []
    signal.signal(signal.SIGUSR1, lambda number, _: received.append(number))
    signal.raise_signal(signal.SIGUSR1)
    os.kill(os.getpid(), signal.SIGUSR1)
    settle()

    async def run():
        event = asyncio.Event()
        asyncio.get_running_loop().add_signal_handler(signal.SIGUSR2, event.set)
        os.kill(os.getpid(), signal.SIGUSR2)
        return await asyncio.wait_for(event.wait(), 5)

    yield received, attempt(asyncio.run, run())


main()

# The process waits for ordinary threads but not for daemon threads, and then runs exit handlers.
if not sys.argv[1:]:
    atexit.register(print, "exit_handler: ran")
    started(threading.Event().wait, daemon=True)
    started(lambda: (threading.main_thread().join(), print("last_thread: finished")))
