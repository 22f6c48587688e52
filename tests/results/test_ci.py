"""The CI commit and job are stored with a run, but are not part of its spec."""

from __future__ import annotations

from pathlib import Path

import pytest

from splitbrain.contracts.spec import TestSpec
from splitbrain.results.runs import CiJob, ci_job, create_run, read_ci_job, read_run

COMMIT = "9be01d7c44aa01929be01d7c44aa01929be01d7c"
GITHUB = {
    "GITHUB_SHA": COMMIT,
    "GITHUB_REF_NAME": "fix/leases",
    "GITHUB_SERVER_URL": "https://github.com",
    "GITHUB_REPOSITORY": "team/store",
    "GITHUB_RUN_ID": "77",
}
GITLAB = {
    "CI_COMMIT_SHA": COMMIT,
    "CI_COMMIT_REF_NAME": "fix/leases",
    "CI_JOB_URL": "https://gitlab.com/team/store/-/jobs/77",
}


@pytest.mark.parametrize(
    ("environment", "url"),
    [
        (GITHUB, "https://github.com/team/store/actions/runs/77"),
        (GITLAB, "https://gitlab.com/team/store/-/jobs/77"),
    ],
)
def test_github_and_gitlab_are_recognized(environment, url):
    assert ci_job(environment) == CiJob(commit=COMMIT, branch="fix/leases", url=url)


@pytest.mark.parametrize("commit", ["", "main", "9be01d", "<script>", f"{COMMIT}\n", "9" * 65])
def test_invalid_commit_or_url_is_ignored(commit):
    environment = {"GITHUB_SHA": commit, "CI_JOB_URL": "javascript:alert(1)"}
    assert ci_job(environment) is None


def test_invalid_utf8_can_be_stored(tmp_path: Path):
    job = ci_job({"GITHUB_REF_NAME": b"caf\xe9".decode(errors="surrogateescape")})
    path = create_run(tmp_path, TestSpec(workload="register"), ci=job)
    assert read_ci_job(path) == CiJob(branch="caf?")


def test_spec_does_not_depend_on_the_commit(tmp_path: Path):
    spec = TestSpec(workload="register", seed=7)
    paths = [create_run(tmp_path, spec, ci=ci) for ci in (None, CiJob(commit=COMMIT))]
    assert [read_run(path).ci for path in paths] == [None, CiJob(commit=COMMIT)]
    assert len({(path / "spec.json").read_bytes() for path in paths}) == 1


def test_malformed_ci_file_does_not_prevent_reading_the_run(tmp_path: Path):
    path = create_run(tmp_path, TestSpec(workload="register"), ci=CiJob(commit=COMMIT))
    (path / "ci.json").write_text('{"commit": 7}')
    assert read_run(path).ci is None
