"""Generate the protobuf modules, which are not committed.

All other project configuration is in pyproject.toml. The modules are generated next to their
``.proto`` files, for both wheels and editable installs. To generate them without building anything
else, run ``python setup.py build_protos``.
"""

from __future__ import annotations

from pathlib import Path

from setuptools import Command, setup
from setuptools.command.build_py import build_py

SOURCE = Path(__file__).resolve().parent / "src"


def build_protos() -> None:
    """Generate ``*_pb2.py`` and ``*_pb2.pyi``.

    Paths are relative to ``src``, so that the modules import each other by their full names.
    """
    import grpc_tools
    from grpc_tools import protoc

    well_known = Path(grpc_tools.__file__).parent / "_proto"
    protos = sorted(str(path.relative_to(SOURCE)) for path in SOURCE.rglob("*.proto"))
    out = str(SOURCE)
    arguments = [f"-I{out}", f"-I{well_known}", f"--python_out={out}", f"--pyi_out={out}"]
    if protoc.main(["protoc", *arguments, *protos]) != 0:
        raise SystemExit(
            f"protoc could not compile the .proto files in {SOURCE}; see its output above"
        )
    for stub in SOURCE.rglob("*_pb2.pyi"):
        # protoc emits Mapping without type arguments, which mypy rejects in strict mode.
        stub.write_text("# mypy: disable-error-code=type-arg\n" + stub.read_text())


class BuildProtos(Command):
    """The ``python setup.py build_protos`` command."""

    description = "generate the protobuf modules in the source tree"
    user_options: list[tuple[str, str | None, str]] = []  # noqa: RUF012

    def initialize_options(self) -> None:
        """Do nothing, because this command has no options."""

    def finalize_options(self) -> None:
        """Do nothing, because this command has no options."""

    def run(self) -> None:
        """Generate the protobuf modules."""
        build_protos()


class BuildPy(build_py):
    """The standard ``build_py`` step, extended to generate the protobuf modules first."""

    def run(self) -> None:
        """Generate the protobuf modules, and then collect all modules."""
        build_protos()
        # The file list may have been cached before the generated files existed.
        self.__dict__.pop("data_files", None)
        super().run()


setup(cmdclass={"build_py": BuildPy, "build_protos": BuildProtos})
