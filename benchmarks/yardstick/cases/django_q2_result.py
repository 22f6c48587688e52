"""django-q2: a task is acknowledged although its result was not saved, so the result is lost.

Cause: ``save_task`` only logs a database error, and ``monitor`` then acknowledges the task.
Fix: support/django_q_fix.py.
"""

from queue import Queue

import django_q_fix
import django_site
from case import IS_FIXED
from django.utils import timezone
from django_site import request
from stacks import on_postgres

import splitbrain as sb

django_site.configure("django_q", Q_CLUSTER={"orm": "default", "timeout": 60, "retry": 120})

if IS_FIXED:
    django_q_fix.apply()


@on_postgres(setup=__file__)
def test_a_task_is_saved_or_still_queued(sweep: sb.Sweep) -> None:
    # These modules require the settings.
    from django_q.brokers import get_broker
    from django_q.models import OrmQ, Task
    from django_q.monitor import monitor
    from django_q.signing import SignedPackage
    from django_q.tasks import async_task

    django_site.connect(sweep.url("db"))
    async_task("math.sqrt", 4)
    ((ack_id, payload),) = get_broker().dequeue()
    result = {"ack_id": ack_id, "success": True, "result": 2.0, "stopped": timezone.now()}
    results = Queue()
    results.put(SignedPackage.loads(payload) | result)
    results.put("STOP")
    sweep.act(request(lambda: monitor(results)))

    @sweep.eventually
    def task_is_kept() -> None:
        assert Task.objects.exists() or OrmQ.objects.exists()


if __name__ == "__main__":
    django_site.create_tables()
