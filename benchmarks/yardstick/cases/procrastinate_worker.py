"""Procrastinate leaves stalled jobs to a periodic task. This one runs every ten minutes."""

import os

import procrastinate
from workers import charge, require_one_charge, sweeping

import splitbrain as sb

PROCRASTINATE = "{python} -m procrastinate --app procrastinate_worker.app"
app = procrastinate.App(
    connector=procrastinate.PsycopgConnector(conninfo=os.environ.get("QUEUE", ""))
)
app.task(name="pay", retry=procrastinate.RetryStrategy(max_attempts=5, wait=30))(charge)


@app.periodic(cron="*/10 * * * *")
@app.task(name="rescue")
async def rescue(timestamp: int) -> None:
    for job in await app.job_manager.get_stalled_jobs():
        await app.job_manager.retry_job(job)


@sweeping(
    f"{PROCRASTINATE} worker", sb.Service("postgres", setup=f"{PROCRASTINATE} schema --apply")
)
def test_an_order_is_charged_once(sweep: sb.Sweep) -> None:
    connector = procrastinate.SyncPsycopgConnector(conninfo=sweep.url("queue"))
    with procrastinate.App(connector=connector).open() as producer:
        require_one_charge(sweep, lambda: producer.configure_task("pay").defer(order="order-1"))
