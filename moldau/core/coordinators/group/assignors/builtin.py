"""The built-in assignors, by the names that members and `group.consumer.assignors` use."""

from __future__ import annotations

from collections.abc import Mapping

from moldau.core.coordinators.group.assignors import PartitionAssignor
from moldau.core.coordinators.group.assignors.ranges import RangeAssignor
from moldau.core.coordinators.group.assignors.uniform import UniformAssignor

ASSIGNORS: Mapping[str, PartitionAssignor] = {
    assignor.name: assignor for assignor in (UniformAssignor(), RangeAssignor())
}
