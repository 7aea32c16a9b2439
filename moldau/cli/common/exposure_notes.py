"""Names what the masks of the console or the SQL port miss. Both do so at their start.

A rule may misname its topic. With older defaults, masks also miss the copies of their data.
"""

from __future__ import annotations

import threading
import time
from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import suppress
from typing import TYPE_CHECKING

from moldau.cli.common.masking_options import FOLLOW_ORIGINS
from moldau.cli.common.output import message, printable
from moldau.core.base.defaults import new_default_advice
from moldau.core.base.errors import MoldauError

if TYPE_CHECKING:
    from moldau.client.net.user_logins import LoginTarget
    from moldau.serialization.masks.rules import MaskingRules

LINES_MAX = 50
# The cluster is checked again, because it and its programs may be starting together with the server.
_PAUSES_S = (0.0, 5.0, 55.0)
_PROBLEM = "masks do not follow their data"
_ADVICE = f"{new_default_advice(FOLLOW_ORIGINS)}. Setting {FOLLOW_ORIGINS} to false hides this warning."


def start_exposure_check(
    rules: MaskingRules, follow_origins: bool | None, targets: Sequence[LoginTarget], registry: str = ""
) -> None:
    """Start a thread for each cluster that prints its exposures, unless the user has set `follow-origins`."""
    if not rules or rules.follows_origins or follow_origins is not None:
        return

    def check(target: LoginTarget) -> None:
        cluster = f" in {target.name}" if len(targets) > 1 else ""
        for line in exposure_warnings(lambda: _find(rules, target, registry or target.registry), cluster):
            message(printable(line))

    for target in targets:
        threading.Thread(target=check, args=[target], name="exposures", daemon=True).start()


def start_rule_check(rules: MaskingRules, targets: Sequence[LoginTarget]) -> None:
    """Start a thread for each cluster that warns of the rules that misname their topics."""

    def check(target: LoginTarget) -> None:
        from moldau.serialization.masks.lineage.misnamed_rules import find_misnamed_rules

        known: set[str] = set()
        for pause_s in _PAUSES_S:
            time.sleep(pause_s)
            with suppress(MoldauError, OSError):  # the server reports a cluster that is down
                connection = target.own_connection()
                for problem in find_misnamed_rules(rules, connection) if connection else ():
                    if problem not in known:
                        known.add(problem)
                        message(printable(f"warning: {problem}"))

    for target in targets if rules else ():
        threading.Thread(target=check, args=[target], name="masking rules", daemon=True).start()


def exposure_warnings(
    find: Callable[[], list[str]], cluster: str = "", sleep: Callable[[float], None] = time.sleep
) -> Iterator[str]:
    """Yield the lines of the warning. `find` returns the exposures, or raises MoldauError.

    The first check always yields a line. A later check yields only new exposures.
    """
    known: set[str] = set()
    for number, pause_s in enumerate(_PAUSES_S):
        sleep(pause_s)
        try:
            new = [exposure for exposure in find() if exposure not in known]
            result = "no exposed copy of a masked column is known yet"
        except (MoldauError, OSError) as error:
            new = []
            result = f"the exposed copies cannot be listed ({error})"
        known.update(new)
        if new:
            yield from _listing(new, cluster)
        elif number == 0:
            yield f"warning: {_PROBLEM}{cluster}, and {result}. {_ADVICE}"


def _listing(exposures: Sequence[str], cluster: str) -> Iterable[str]:
    """Return the lines that name some exposures. Each line is a warning, so that no log level separates them."""
    lines = [f"warning: {_PROBLEM}{cluster}, so the following copies of masked data are shown. {_ADVICE}"]
    lines += [f"warning: not masked{cluster}: {exposure}" for exposure in exposures[:LINES_MAX]]
    if (more := len(exposures) - LINES_MAX) > 0:
        lines.append(f"warning: not masked{cluster}: {more} more; `moldau topic lineage` lists a column's copies")
    return lines


def _find(rules: MaskingRules, target: LoginTarget, registry: str) -> list[str]:
    """Return the exposures that the server's own login can see."""
    from moldau.serialization.masks.lineage.exposures import find_exposures

    connection = target.own_connection()
    if connection is None:
        raise MoldauError("the server has no login of its own")
    return find_exposures(rules, connection, registry)
