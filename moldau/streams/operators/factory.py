"""Creates the operator for a node of the topology."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

from moldau.streams.dsl.topology import OperatorNode
from moldau.streams.operators.operator import Operator, OperatorContext

# Each class takes its node and the context.
OPERATORS: dict[type[OperatorNode], Callable[[Any, OperatorContext], Operator]] = {}


def create_operator(node: OperatorNode, context: OperatorContext) -> Operator:
    return OPERATORS[type(node)](node, context)
