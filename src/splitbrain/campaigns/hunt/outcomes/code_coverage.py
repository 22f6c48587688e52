"""The coverage of a program's assertions and simulated branches, which hunts can merge.

A program can have thousands of coverage points. Each one therefore stores only the seed of one run
that reached it, and each such run's configuration is stored once. A new run takes over all the
points that it reaches, so only the runs that reached something rare remain.
"""

from __future__ import annotations

import re
from collections import Counter
from collections.abc import Mapping

import msgspec

from splitbrain.contracts.spec import TestSpec
from splitbrain.runner.result import RunResult

_BLOCK = re.compile(r"(.+\.py):(\d+)\S*")


def location_of(name: str) -> tuple[str, int]:
    """Return the file and line of a block of code, or ("", 0) for a ``sometimes`` condition.

    >>> location_of("raft/log.py:42"), location_of("two candidates")
    (('raft/log.py', 42), ('', 0))
    """
    match = _BLOCK.fullmatch(name)
    return (match[1], int(match[2])) if match else ("", 0)


class FileCoverage(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True):
    """The coverage points of one source file. All mappings are by the name of the point.

    Attributes:
        points: the description of every point, which for a block is its first line.
        runs: the number of runs that reached each point, if any did.
        seeds: the seed of a run that reached the point.
    """

    points: Mapping[str, str]
    runs: Mapping[str, int] = {}
    seeds: Mapping[str, int] = {}

    def __add__(self, newer: FileCoverage) -> FileCoverage:
        runs = Counter(self.runs)
        runs.update(newer.runs)
        return FileCoverage(
            points={**self.points, **newer.points},
            runs=dict(runs),
            seeds={**self.seeds, **newer.seeds},
        )


class CodeCoverage(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True):
    """The coverage of one system's code.

    Attributes:
        files: the coverage of each file. The ``sometimes`` conditions are under "".
        configurations: the specs of the runs that the files refer to, by seed.
    """

    files: Mapping[str, FileCoverage] = {}
    configurations: Mapping[int, TestSpec] = {}

    @classmethod
    def of(cls, run: RunResult, spec: TestSpec) -> CodeCoverage:
        """Return the coverage of one run."""
        points: dict[str, dict[str, str]] = {}
        for name, description in run.declared.items():
            points.setdefault(location_of(name)[0], {})[name] = description
        files = {}
        for file, descriptions in points.items():
            reached = [name for name in descriptions if run.coverage.get(name)]
            files[file] = FileCoverage(
                points=descriptions,
                runs=dict.fromkeys(reached, 1),
                seeds=dict.fromkeys(reached, spec.seed),
            )
        return cls(files=files, configurations={spec.seed: spec})

    def __add__(self, newer: CodeCoverage) -> CodeCoverage:
        """Combine the counts. Those of an edited file start again, because its lines have moved."""
        files = dict(self.files)
        for file, new in newer.files.items():
            old = files.get(file)
            files[file] = (
                new if old is None or (file and old.points != new.points) else old + new
            )
        seeds = {seed for each in files.values() for seed in each.seeds.values()}
        specs = {**self.configurations, **newer.configurations}
        return CodeCoverage(
            files=files,
            configurations={seed: spec for seed, spec in specs.items() if seed in seeds},
        )

    @property
    def runs(self) -> dict[str, int]:
        """The number of runs that reached each point, including the points that none reached."""
        return {
            name: file.runs.get(name, 0) for file in self.files.values() for name in file.points
        }

    @property
    def unmet_conditions(self) -> list[str]:
        """The descriptions of the assertions that no run has met."""
        conditions = self.files.get("", FileCoverage(points={}))
        return sorted(
            text for name, text in conditions.points.items() if name not in conditions.runs
        )

    def rarest_points(self) -> dict[int, tuple[int, str]]:
        """Return the run count and name of the rarest point of each configuration, by seed."""
        rarest: dict[int, tuple[int, str]] = {}
        for file in self.files.values():
            for name, seed in file.seeds.items():
                if seed in self.configurations:
                    point = file.runs.get(name, 1), name
                    rarest[seed] = min(point, rarest.get(seed, point))
        return rarest
