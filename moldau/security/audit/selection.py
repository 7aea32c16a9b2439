"""Selects audit events by tenant or by node.

An event of a tenant's user has the field `tenant`. An operator's request has the field `tenants` if it manages tenants
or names their resources.
"""

from __future__ import annotations

import re
from collections import OrderedDict
from collections.abc import Iterable, Iterator, Mapping
from typing import Any

REPEATED_MAX = 1000  # more lines than a node sends in one batch
_NODE = re.compile(rb'"source":"/clusters/[^"/]*/brokers/([0-9]{1,10})"')


def tenants_of(data: Mapping[str, Any]) -> list[str]:
    """Return the tenants in an audit event's `data`.

    These are the tenant that acted or reached a limit, and any tenants that were administered.
    """
    administered = data.get("tenants")
    named = [data.get("tenant"), *(administered if isinstance(administered, list) else ())]
    return list(dict.fromkeys(name for name in named if isinstance(name, str)))


def lines_of_node(lines: Iterable[bytes], node_id: int) -> Iterator[bytes]:
    """Yield the lines of an audit topic without those of other nodes.

    Exact copies of recent lines are skipped too, because a node sends a batch again if it gets no response.
    """
    recent: OrderedDict[bytes, None] = OrderedDict()
    for line in lines:
        source = _NODE.search(line)
        if (source is None or int(source[1]) == node_id) and line not in recent:
            recent[line] = None
            if len(recent) > REPEATED_MAX:
                recent.popitem(last=False)
            yield line
