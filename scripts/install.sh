#!/bin/sh
# Installs this checkout into a virtual environment, with the versions in constraints.txt.
#
#     scripts/install.sh ENVIRONMENT REQUIREMENT
#
# uv is several times faster than pip, but ignores pip's configuration.  pip is therefore used if it is
# configured with another index, or if uv fails.
set -eu
python="$1/bin/python"
requirement="$2"
export PIP_DISABLE_PIP_VERSION_CHECK=1 PIP_CONSTRAINT="$PWD/constraints.txt"

install_with_uv() {
    "$python" -m pip install -q uv &&
        "$python" -m uv pip install -q --system-certs --python "$python" --constraints constraints.txt \
            --build-constraints constraints.txt -e "$requirement"
}

[ -x "$python" ] || "${PYTHON:-python3}" -m venv "$1"
[ -x "$1/bin/pip" ] || "$python" -m ensurepip --default-pip >/dev/null  # `uv venv` leaves it out
if "$python" -m pip config list | grep -E 'index-url=|no-index=' >/dev/null; then
    "$python" -m pip install -q -e "$requirement"
elif ! install_with_uv; then
    echo "uv could not install splitbrain. Trying again with pip." >&2
    "$python" -m pip install -q -e "$requirement"
fi
