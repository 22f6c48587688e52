"""The operator's entry point. The Deployment passes the arguments IMAGE and NAMESPACE."""

import asyncio
import logging
import sys

from splitbrain.errors import SplitbrainError
from splitbrain.systems.minitikv.kubernetes.manifests import MODULE
from splitbrain.systems.minitikv.kubernetes.operator import operate


def main(arguments: list[str]) -> int:
    """Run until a signal arrives, and return the exit code."""
    if len(arguments) != 2:
        return _fail(f"usage: python -m {MODULE} IMAGE NAMESPACE", 2)
    logging.basicConfig(level=logging.INFO, format="%(asctime)s %(levelname)s %(message)s")
    logging.getLogger("kopf.objects").setLevel(logging.WARNING)  # it logs every timer call
    image, namespace = arguments
    try:
        asyncio.run(operate(image, namespace))
    except SplitbrainError as error:
        return _fail(str(error), error.exit_code)
    return 0


def _fail(line: str, code: int) -> int:
    print(line, file=sys.stderr)  # noqa: T201
    return code


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))  # noqa: TID251
