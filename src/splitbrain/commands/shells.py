"""The completion scripts for bash, zsh and fish, and the replies that they receive.

When the user presses Tab, the script runs splitbrain with ``_SPLITBRAIN_COMPLETE`` set, and click
computes the candidates. click's own scripts are replaced because they split candidates at commas or
equals signs, which breaks ``--nemesis kill,pause`` and ``--option keys=3``.

Each line of a reply is a type (``plain``, ``file`` or ``dir``), a value and a description, separated
by tabs.
"""

from __future__ import annotations

import os
from typing import Final

import click
from click.shell_completion import CompletionItem, ShellComplete, split_arg_string


class _Shell(ShellComplete):
    """A shell whose script passes the command line up to the cursor in ``COMP_LINE``."""

    def get_completion_args(self) -> tuple[list[str], str]:
        # The extra character makes the last word the current one, even if that word is empty.
        *words, current = split_arg_string(os.environ.get("COMP_LINE", "") + "_")
        return words[1:], current[:-1]

    def get_completions(self, args: list[str], incomplete: str) -> list[CompletionItem]:
        items = super().get_completions(args, incomplete)
        flag, equals, _ = incomplete.partition("=")
        # click omits ``--flag=`` from its candidates, but the shells replace the whole word.
        if flag.startswith("-") and equals:
            for item in items:
                if item.type == "plain":
                    item.value = f"{flag}={item.value}"
        return items

    def format_completion(self, item: CompletionItem) -> str:
        description = " ".join((item.help or "").split()).partition(". ")[0].rstrip(".")
        return f"{item.type}\t{item.value}\t{description}"


class _Bash(_Shell):
    source_template = r"""
%(complete_func)s() {
    local type value rest
    COMPREPLY=()
    while IFS=$'\t' read -r type value rest; do
        case $type in
            plain)
                COMPREPLY+=("$value")
                if [[ $value == *= ]]; then compopt -o nospace; fi ;;
            dir) compopt -o dirnames ;;
            file)
                compopt -o default
                if ((${#COMPREPLY[@]})); then
                    compopt -o filenames
                    mapfile -t -O "${#COMPREPLY[@]}" COMPREPLY < <(compgen -f -- "$2")
                fi ;;
        esac
    done < <(COMP_LINE="${COMP_LINE:0:COMP_POINT}" COMP_WORD="$2" \
        %(complete_var)s=bash_complete "$1")
}
complete -F %(complete_func)s %(prog_name)s
"""

    def get_completions(self, args: list[str], incomplete: str) -> list[CompletionItem]:
        items = super().get_completions(args, incomplete)
        # Bash replaces only the part of the word after the last ``=``, which is in COMP_WORD.
        kept = incomplete.removesuffix(os.environ.get("COMP_WORD", incomplete))
        for item in items:
            item.value = item.value.removeprefix(kept)
        return items


class _Zsh(_Shell):
    source_template = r"""
#compdef %(prog_name)s
%(complete_func)s() {
    local line kind
    local -a fields values names
    for line in "${(@f)$(COMP_LINE="${words[1,CURRENT-1]} $PREFIX" \
        %(complete_var)s=zsh_complete ${(Q)words[1]})}"; do
        fields=("${(@ps:\t:)line}")
        case $fields[1] in
            plain)
                if [[ $fields[2] == *= ]]; then
                    names+=("$fields[2]")
                else
                    values+=("${fields[2]//:/\\:}${fields[3]:+:$fields[3]}")
                fi ;;
            dir|file) kind=$fields[1] ;;
        esac
    done
    (( $#names )) && compadd -S '' -a names
    (( $#values )) && _describe value values
    if [[ -n $kind ]]; then
        compset -P '--[^=]#='
        if [[ $kind == dir ]]; then _files -/; else _files; fi
    fi
    (( compstate[nmatches] ))
}
if [[ $zsh_eval_context[-1] == loadautofunc ]]; then
    %(complete_func)s "$@"
else
    compdef %(complete_func)s %(prog_name)s
fi
"""


class _Fish(_Shell):
    source_template = r"""
function %(complete_func)s
    set -l line (commandline -cp | string join ' ')
    set -l flag (commandline -ct | string match -r -- '^--[^=]*=')
    for reply in (env COMP_LINE="$line" %(complete_var)s=fish_complete %(prog_name)s)
        set -l fields (string split -- \t $reply)
        switch $fields[1]
            case plain
                printf '%%s\t%%s\n' $fields[2] $fields[3]
            case dir
                printf '%%s\n' "$flag"(__fish_complete_directories $fields[2])
            case file
                printf '%%s\n' "$flag"(__fish_complete_path $fields[2])
        end
    end
end
complete --no-files --command %(prog_name)s --arguments '(%(complete_func)s)'
"""


_SHELLS: Final = {"bash": _Bash, "zsh": _Zsh, "fish": _Fish}


def respond(root: click.Command, variable: str, instruction: str) -> str:
    """Return the script for ``SHELL_source``, or the candidates for ``SHELL_complete``.

    Args:
        root: the ``splitbrain`` command.
        variable: the environment variable in which the script passes its instruction.

    Raises:
        UsageError: the shell or the action is unknown.
    """
    name, _, action = instruction.partition("_")
    if name not in _SHELLS or action not in ("source", "complete"):
        raise click.UsageError(
            f"invalid value {instruction!r} for the environment variable {variable}; to set "
            "up shell completion, use 'splitbrain completion'"
        )
    shell = _SHELLS[name](root, {}, "splitbrain", variable)
    return shell.source().strip() if action == "source" else shell.complete()
