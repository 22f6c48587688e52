"""Servers and clients of popular libraries. Each scenario imports what it needs."""

import asyncio
import os
import socket
import threading
import time
from concurrent.futures import ThreadPoolExecutor

from observe import HOST, attempt, listener, main, refusing_address, scenario

LARGE = bytes(range(256)) * 4000


def url(address, scheme="http"):
    return f"{scheme}://{address[0]}:{address[1]}"


def serving(server):
    threading.Thread(target=server.serve_forever, args=[0.01]).start()
    return server


@scenario
def http_server():
    import http.client
    import http.server
    import urllib.request

    class Handler(http.server.SimpleHTTPRequestHandler):
        protocol_version = "HTTP/1.1"

        def do_POST(self):
            body = self.rfile.read(int(self.headers["Content-Length"]))
            self.send_response(200)
            self.send_header("Content-Length", str(len(body)))
            self.end_headers()
            self.wfile.write(body)

        def log_message(self, *_):
            pass

    def fetch(path, data=None):
        opener = urllib.request.build_opener(urllib.request.ProxyHandler({}))
        with opener.open(url(server.server_address) + path, data) as response:
            return response.read()

    with open("served", "wb") as file:
        file.write(LARGE)
    with serving(http.server.ThreadingHTTPServer((HOST, 0), Handler)) as server:
        with ThreadPoolExecutor(3) as pool:
            yield list(pool.map(fetch, ["/"] * 3, [b"a", b"b", b"c"]))
        yield fetch("/", LARGE) == LARGE, fetch("/served") == LARGE, attempt(fetch, "/missing")
        connection = http.client.HTTPConnection(*server.server_address, timeout=5)
        for body in (b"first", b"second"):
            connection.request("POST", "/", body)
            yield connection.getresponse().read()
        connection.close()
        server.shutdown()


@scenario
def socket_server():
    import socketserver

    class Upper:
        def handle(self):
            for line in self.rfile:
                self.wfile.write(line.upper())

    for kind, base in (
        (socketserver.TCPServer, socketserver.StreamRequestHandler),
        (socketserver.ThreadingTCPServer, socketserver.StreamRequestHandler),
        (socketserver.ThreadingUDPServer, socketserver.DatagramRequestHandler),
    ):
        with serving(kind((HOST, 0), type("Handler", (Upper, base), {}))) as server:
            with socket.socket(type=kind.socket_type) as client:
                client.connect(server.server_address)
                yield client.send(b"line\n"), client.recv(99)
            server.shutdown()


@scenario
def aiohttp():
    import aiohttp
    from aiohttp import web

    async def echo(request):
        return web.Response(body=await request.read())

    async def slow(_):
        await asyncio.sleep(0.1)
        return web.Response()

    async def download(_):
        return web.FileResponse("download")

    async def reverse(request):
        connection = web.WebSocketResponse()
        await connection.prepare(request)
        async for message in connection:
            await connection.send_str(message.data[::-1])
        return connection

    async def fetch(session, method, target, **options):
        try:
            async with session.request(method, target, **options) as response:
                body = await response.read()
                return response.status, body == LARGE or body
        except (aiohttp.ClientError, TimeoutError) as error:
            return type(error).__name__

    async def run():
        app = web.Application()
        app.add_routes([web.post("/", echo), web.get("/slow", slow)])
        app.add_routes([web.get("/file", download), web.get("/socket", reverse)])
        runner = web.AppRunner(app)
        await runner.setup()
        await web.TCPSite(runner, HOST, 0).start()
        base = url(runner.addresses[0])
        async with aiohttp.ClientSession() as session:
            results = await asyncio.gather(
                fetch(session, "POST", base, json={"key": 1}),
                fetch(session, "POST", base, data=LARGE, compress=True),
                fetch(session, "GET", f"{base}/file"),
                fetch(session, "GET", f"{base}/slow", timeout=aiohttp.ClientTimeout(0.02)),
                fetch(session, "GET", url(refusing_address())),
            )
            async with session.ws_connect(f"{base}/socket") as connection:
                await connection.send_str("abc")
                results.append(await connection.receive_str())
        await runner.cleanup()
        return results

    with open("download", "wb") as file:
        file.write(LARGE)
    yield from asyncio.run(run())


@scenario
def uvicorn_starlette_httpx():
    import uvicorn
    from starlette.applications import Starlette
    from starlette.responses import FileResponse, JSONResponse, Response, StreamingResponse
    from starlette.routing import Route

    try:
        import httpx
    except ImportError:
        import httpx2 as httpx

    async def echo(request):
        return Response(await request.body())

    def in_thread(request):
        time.sleep(float(request.query_params["sleep"]))
        return JSONResponse({"thread": threading.current_thread().name})

    routes = [
        Route("/", echo, methods=["POST"]),
        Route("/thread", in_thread),
        Route("/stream", lambda _: StreamingResponse(iter(["a", "b"]))),
        Route("/file", lambda _: FileResponse(os.path.abspath(__file__))),
    ]
    server = uvicorn.Server(uvicorn.Config(Starlette(routes=routes), log_level="error"))
    sock = listener()
    options = {"base_url": url(sock.getsockname()), "trust_env": False, "verify": False}
    thread = threading.Thread(target=server.run, args=[[sock]])
    thread.start()
    with httpx.Client(**options) as client:
        yield client.post("/", content=LARGE).content == LARGE, client.get("/stream").text
        yield client.get("/thread?sleep=0").json(), client.get("/file").text[:10]
        yield attempt(client.get, "/thread?sleep=0.1", timeout=0.02)
        yield attempt(client.get, url(refusing_address()))

    async def run():
        async with httpx.AsyncClient(**options) as client:
            responses = await asyncio.gather(*(client.post("/", json=n) for n in range(5)))
            return [response.json() for response in responses]

    yield asyncio.run(run())
    server.should_exit = True
    thread.join()


@scenario
def websockets():
    from websockets.asyncio import client, server
    from websockets.sync import client as blocking_client

    async def echo(connection):
        async for message in connection:
            await connection.send(message)

    def blocking(target):
        with blocking_client.connect(target, proxy=None) as connection:
            connection.send("blocking")
            return connection.recv(), connection.ping().wait(5)

    async def run():
        async with server.serve(echo, HOST, 0) as running:
            target = url(running.sockets[0].getsockname(), "ws")
            async with client.connect(target, proxy=None, compression=None) as connection:
                await connection.send(LARGE)
                is_echoed = await connection.recv() == LARGE
                await (await connection.ping())
            return is_echoed, connection.close_code, await asyncio.to_thread(blocking, target)

    yield asyncio.run(run())


main()
