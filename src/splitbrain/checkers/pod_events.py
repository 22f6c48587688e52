"""Accounts for what happened to the pods of a run on Kubernetes, apart from its faults."""

from typing import Final

POD_EVENT: Final = "pod-event"
