"""The CI job that made a run: the commit of the tested code, its branch, and where the job is.

CI servers put this into the environment.  It is stored in ``ci.json``, not in the run's spec: the same
test of another commit is still the same test.

    >>> job = ci_job({"CI_COMMIT_SHA": "9be01d7c", "CI_COMMIT_REF_NAME": "main"})
    >>> job.commit, job.branch, job.url
    ('9be01d7c', 'main', '')
    >>> ci_job({"HOME": "/root"}) is None
    True
"""

from __future__ import annotations

import re
from collections.abc import Mapping
from pathlib import Path

import msgspec

from splitbrain.env.nesting import decode_record

FILE = "ci.json"
_COMMIT = re.compile(r"[0-9a-fA-F]{7,64}")
_URL = re.compile(r"https?://[!-~]+")
_TEXT_MAX = 1000


class CiJob(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True):
    """The CI job that ran a test.  Text from outside: pages show it as text.

    Attributes:
        commit: of the tested code, in hexadecimal digits.
        branch: or the tag.
        url: of the job's page.
    """

    commit: str = ""
    branch: str = ""
    url: str = ""


def ci_job(environment: Mapping[str, str]) -> CiJob | None:
    """The job as GitHub Actions or GitLab describes it; None outside of CI.

    A value that is no commit ID, or no URL, is ignored.
    """

    def text(*names: str) -> str:
        value = next(filter(None, map(environment.get, names)), "")
        # The environment may hold bytes that are not UTF-8.
        return value.encode(errors="replace").decode()[:_TEXT_MAX]

    commit, url = text("GITHUB_SHA", "CI_COMMIT_SHA"), text("CI_JOB_URL")
    server, repository, run = map(
        text, ("GITHUB_SERVER_URL", "GITHUB_REPOSITORY", "GITHUB_RUN_ID")
    )
    if server and repository and run:
        url = f"{server}/{repository}/actions/runs/{run}"
    job = CiJob(
        commit=commit if _COMMIT.fullmatch(commit) else "",
        branch=text("GITHUB_REF_NAME", "CI_COMMIT_REF_NAME"),
        url=url if _URL.fullmatch(url) else "",
    )
    return job if job != CiJob() else None


def read_ci_job(directory: Path) -> CiJob | None:
    """The job that made a run directory; None if none did, or its file cannot be read."""
    try:
        return decode_record((directory / FILE).read_bytes(), CiJob)
    except (OSError, msgspec.MsgspecError):
        return None
