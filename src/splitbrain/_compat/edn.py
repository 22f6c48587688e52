"""A released pattern of the line-wise fast path for EDN, which ``history.edn_lines`` superseded."""

from __future__ import annotations

import re
from typing import Final

LINE: Final = re.compile(r'\{[^{}"\\;#()\n]*(?:"[^"\\\n]*"[^{}"\\;#()\n]*)*\}')
"""Matches a map that contains no maps, sets, lists, tags, comments or escapes."""
