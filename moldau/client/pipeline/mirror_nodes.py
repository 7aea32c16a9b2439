"""Turns the status document of a mirror into a node of the pipeline graph. It does no I/O."""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from typing import Any

from moldau.client.pipeline.model import NodeKind, NodeState, PartProgress, PipelineError, PipelineNode, WaitingInput
from moldau.core.protocol.mirror_problems import ProblemCode
from moldau.core.protocol.mirrors import STOPPED, WAITING

# Every start and every promotion passes through these problems, so they count only if they last.
_PASSING = (ProblemCode.STARTING, ProblemCode.STOPPING)
_COPIES_NOTHING = (*_PASSING, ProblemCode.SOURCE_UNREACHABLE, ProblemCode.LOGIN_REJECTED)


def mirror_node(document: Mapping[str, Any]) -> PipelineNode:
    """Return the node of a mirror that is not promoted. A problem degrades it, and a standstill blocks it."""
    problems = [row for row in document["problems"] if row["code"] not in _PASSING]
    errors = (PipelineError("; ".join(filter(None, [row["problem"], row["next_step"]]))) for row in problems)
    incomplete = f"it cannot copy everything; see `moldau mirror status {document['name']}`" if problems else ""
    return PipelineNode(
        NodeKind.MIRROR,
        document["name"],
        NodeState.RUNNING,
        lag=document["lag"],
        is_lag_exact=not document["lag"],  # a mirror counts offsets, which include transaction markers
        error_count=len(problems),
        errors=tuple(errors),
        detail=document["source"],
        progress=PartProgress(tuple(_waiting_inputs(document)), set_aside=incomplete),
    )


def _waiting_inputs(document: Mapping[str, Any]) -> Iterator[WaitingInput]:
    """Yield the source if nothing can be copied from it, and each partition that may lack records."""
    if any(row["code"] in _COPIES_NOTHING for row in document["problems"]):
        yield WaitingInput("source", "it does not copy from its source", reader="source")
    for row in document["partitions"]:
        name = f"{row['topic']}-{row['partition']}"
        offset = row["copied_offset"] or 0
        description = f"it does not get past offset {offset} of {name}"
        if row["state"] in (WAITING, STOPPED):
            yield WaitingInput(name, description, offset, reader=name)
        elif row["lag"]:  # these partitions share one reader, because a throttled mirror copies them in turn
            yield WaitingInput(name, description, offset, row["source_offset"])
