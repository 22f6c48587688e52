"""A shop whose API queues orders in Redis, and whose worker stores them in PostgreSQL.

    python shop.py migrate | web HOST PORT | worker [--ack-early]

Nothing here is specific to splitbrain. DATABASE_URL and REDIS_URL locate the servers.
"""

import json
import os
import queue
import sys
import time
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

import psycopg
import redis

jobs = redis.Redis.from_url(os.environ["REDIS_URL"], socket_timeout=2)
idle_connections = queue.LifoQueue()
OUTAGES = (psycopg.OperationalError, redis.RedisError)


def sql(statement, *arguments):
    """Run a statement on a pooled connection, and return the first column of its result."""
    try:
        connection = idle_connections.get_nowait()
    except queue.Empty:
        connection = psycopg.connect(os.environ["DATABASE_URL"], autocommit=True)
    cursor = connection.execute(statement, arguments)
    values = [row[0] for row in cursor] if cursor.description else []
    idle_connections.put(connection)
    return values


def migrate():
    sql("CREATE TABLE orders (warehouse text, id int, PRIMARY KEY (warehouse, id))")


def worker(flag=""):
    while True:
        try:
            if job := jobs.lindex("working", 0) or jobs.blmove("new", "working", 0.5):
                if flag == "--ack-early":  # the bug: a failure on the next line loses the order
                    jobs.lrem("working", 1, job)
                sql(
                    "INSERT INTO orders VALUES (%s, %s) ON CONFLICT DO NOTHING",
                    *json.loads(job),
                )
                jobs.lrem("working", 1, job)
        except OUTAGES as error:
            sys.stderr.write(f"{error}\n")
            time.sleep(0.1)


def respond(action, warehouse="", order=""):
    if action == "order":
        return jobs.rpush("new", json.dumps([warehouse, int(order)]))
    if action == "ship":
        return sql("DELETE FROM orders WHERE warehouse = %s AND id = %s", warehouse, int(order))
    if action == "backlog":
        return sum(jobs.pipeline().llen("new").llen("working").execute())
    return sql("SELECT id FROM orders WHERE warehouse = %s ORDER BY id", warehouse)


class Api(BaseHTTPRequestHandler):
    def do_POST(self):
        try:
            body = json.dumps(respond(*self.path.split("/")[1:])).encode()
        except OUTAGES as error:
            self.send_error(503, explain=str(error))
            return
        self.send_response_only(200)
        self.send_header("Content-Length", str(len(body)))
        self.end_headers()
        self.wfile.write(body)


def web(host, port):
    ThreadingHTTPServer.request_queue_size = 128
    ThreadingHTTPServer((host, int(port)), Api).serve_forever()


if __name__ == "__main__":
    {"migrate": migrate, "web": web, "worker": worker}[sys.argv[1]](*sys.argv[2:])
