"""Defines the window functions of `Stream.over`, such as `rank` and `lag`, and its sort keys."""

from __future__ import annotations

from dataclasses import dataclass, replace

from moldau.streams.dsl.aggregates import Aggregate, first
from moldau.streams.dsl.over.frames import Frame
from moldau.streams.dsl.values.expressions import Expr, as_expr

RANKS = ("row_number", "rank", "dense_rank")
_UP_TO_THE_ROW = Frame()


@dataclass(frozen=True, slots=True)
class SortKey:
    """One key of the order in `Stream.over`.

    Do not create it directly: use `ascending` or `descending`.
    """

    of: Expr
    is_descending: bool = False
    has_nulls_first: bool = False

    def __repr__(self) -> str:
        return f"{self.of!r}{' descending' * self.is_descending}{' nulls first' * self.has_nulls_first}"


@dataclass(frozen=True, slots=True)
class WindowFunction:
    """The definition of one column of `Stream.over`.

    Do not create it directly: use a function such as `row_number`, `lag` or `running`.
    """

    kind: str
    aggregate: Aggregate | None = None  # for `nth_value`, this only carries the expression to read
    frame: Frame = _UP_TO_THE_ROW
    n: int = 1
    ignores_nulls: bool = False

    def __repr__(self) -> str:
        if self.aggregate is None:
            return f"{self.kind}()"
        frame = self.frame
        call = repr(self.aggregate)
        if self.kind == "nth_value" and self.aggregate.where is None:
            call = f"nth_value({self.aggregate.of!r}, {self.n}{', ignore_nulls=True' * self.ignores_nulls})"
        offsets = "..".join("" if offset is None else str(offset) for offset in (frame.start, frame.end))
        return f"{call} in {frame.unit} [{offsets}]" + (f" without the {frame.exclude}" if frame.exclude else "")


def ascending(of: str | Expr, *, nulls_first: bool = False) -> SortKey:
    """Order rows from the smallest value to the largest. NaN is the largest float.

    Args:
        of: The field or expression.
        nulls_first: Whether nulls come before the other values, instead of after them.

    Returns:
        A key for `order_by` in `Stream.over`.
    """
    return SortKey(as_expr(of), has_nulls_first=nulls_first)


def descending(of: str | Expr, *, nulls_first: bool = False) -> SortKey:
    """Order rows from the largest value to the smallest. NaN is the largest float.

    Args:
        of: The field or expression.
        nulls_first: Whether nulls come before the other values, instead of after them.

    Returns:
        A key for `order_by` in `Stream.over`.
    """
    return SortKey(as_expr(of), is_descending=True, has_nulls_first=nulls_first)


def row_number() -> WindowFunction:
    """Number the rows of a group from 1, so that no two have the same number.

    Returns:
        A column for `Stream.over`.
    """
    return WindowFunction("row_number")


def rank() -> WindowFunction:
    """Rank the rows of a group with gaps after equal rows, as in 1, 1, 3.

    Returns:
        A column for `Stream.over`.
    """
    return WindowFunction("rank")


def dense_rank() -> WindowFunction:
    """Rank the rows of a group without gaps after equal rows, as in 1, 1, 2.

    Returns:
        A column for `Stream.over`.
    """
    return WindowFunction("dense_rank")


def lag(of: str | Expr, n: int = 1, *, ignore_nulls: bool = False) -> WindowFunction:
    """Take a value from an earlier row of the group, or null if there is no such row.

    Args:
        of: The field or expression.
        n: How many rows to go back.
        ignore_nulls: Whether to skip the rows in which the value is null.

    Returns:
        A column for `Stream.over`.
    """
    return lead(of, -n, ignore_nulls=ignore_nulls)


def lead(of: str | Expr, n: int = 1, *, ignore_nulls: bool = False) -> WindowFunction:
    """Take a value from a later row of the group, or null if there is no such row.

    Args:
        of: The field or expression.
        n: How many rows to go ahead.
        ignore_nulls: Whether to skip the rows in which the value is null.

    Returns:
        A column for `Stream.over`.
    """
    if ignore_nulls and n:
        return nth_value(of, n, Frame(1, None) if n > 0 else Frame(None, -1), ignore_nulls=True)
    return nth_value(of, 1, Frame(n, n))


def nth_value(of: str | Expr, n: int, frame: Frame = _UP_TO_THE_ROW, *, ignore_nulls: bool = False) -> WindowFunction:
    """Take a value from one row of a frame, or null if the frame has too few rows.

    Args:
        of: The field or expression.
        n: The row's place in the frame: 1 is the first, and -1 the last.
        frame: The rows to choose from. The default is all rows up to and including the current row.
        ignore_nulls: Whether to skip the rows in which the value is null.

    Returns:
        A column for `Stream.over`.

    Raises:
        ValueError: `n` is 0.
    """
    if not isinstance(n, int) or not n:
        raise ValueError(f"n counts from 1, or from -1 for the last row, so it cannot be {n!r}")
    return WindowFunction("nth_value", first(of), frame, n, ignore_nulls)


def running(aggregate: Aggregate, frame: Frame = _UP_TO_THE_ROW) -> WindowFunction:
    """Compute an aggregate for each row, over the rows of its frame.

    As in SQL, NaN is the largest float. Without values, a count is 0, a list is empty, and other results are null.

    Args:
        aggregate: The aggregate. `ties` is not supported, and `first` and `last` do not support `n`. `first`, `last`
            and `collect` use the sort order of the rows. Approximate aggregates are computed exactly. An exception in
            an accumulator's `merge` stops the program.
        frame: The rows to aggregate. The default is all rows up to and including the current row.

    Returns:
        A column for `Stream.over`.

    Raises:
        ValueError: The aggregate is not supported.

    Example:
        >>> app = App("shop")
        >>> orders = app.stream("orders", value=Order)
        >>> columns = {"total": running(sum("cents")), "previous": lag("cents")}
        >>> orders.over("totals", columns, group_by="customer", order_by=record_timestamp()).to("totals")
        >>> driver = TestDriver(app)
        >>> for order in Order("ann", 250), Order("ann", 50):
        ...     driver.send("orders", order)
        >>> driver.advance(timedelta(minutes=1))
        >>> driver.read("totals")[-1].json()
        {'customer': 'ann', 'cents': 50, 'total': 300, 'previous': 250}
    """
    if not isinstance(aggregate, Aggregate) or aggregate.ties or (aggregate.traits.ranks_by_time and aggregate.n):
        raise ValueError(f"running takes an aggregate (except ties=, first(n=) and last(n=)), not {aggregate!r}")
    if aggregate.traits.ranks_by_time:
        return WindowFunction(
            "nth_value", aggregate, frame, -1 if aggregate.traits.is_descending else 1, ignores_nulls=True
        )
    exact = replace(aggregate, kind=aggregate.traits.exact or aggregate.kind, error=None)
    return WindowFunction(exact.kind, exact, frame)
