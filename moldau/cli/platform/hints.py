"""Rewrites hints for `moldau up`: command-line flags are replaced by keys of the platform file."""

from __future__ import annotations

import re

_EDIT_FLAG = re.compile(r"(?<=with )--(rebuild-all)\b|--(rebuild)(?= writes| applies)")
_IN_THE_FILE = {
    "`moldau up` or ": "",
    "doctor -b HOST:PORT": "doctor",
    "-b HOST:PORT or MOLDAU_BOOTSTRAP selects": "the key bootstrap selects",
    "pass client settings with --command-config FILE": "put the client settings into [client]",
    "in the file of --command-config, a profile, or -X": "in [client], or in the part's section",
    "--command-config FILE selects other credentials": "[client] or the part's section has the credentials",
    "--timeout SECONDS waits longer; ": "",
    "-X takes the setting names": "[client] takes the setting names",
    "-X message.max.bytes=N for the client": "message.max.bytes in [client]",
}


def platform_hint(hint: str) -> str:
    """Replace the command-line flags in a hint with the equivalent keys of the platform file."""
    for flags, keys in _IN_THE_FILE.items():
        hint = hint.replace(flags, keys)
    return hint


def program_advice(line: str, section: str) -> str:
    """Replace the rebuild flags in a stream program's warning with the equivalent --set of `moldau up`."""
    return _EDIT_FLAG.sub(lambda flag: f"--set {section}.{flag[1] or flag[2]}=true", line)
