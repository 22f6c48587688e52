"""Lets an error in django-q2's ``save_task`` end the monitor, before it acknowledges the task.

The cluster then starts another monitor, and the broker delivers the task again.
"""

import logging


class RaisingLogger(logging.LoggerAdapter):
    def exception(self, message: str) -> None:
        raise  # the exception that the caller is handling


def apply() -> None:
    from django_q import monitor  # it requires the settings

    monitor.logger = RaisingLogger(monitor.logger)


def pytest_collection_finish() -> None:
    apply()
