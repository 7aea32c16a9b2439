"""Which segments are joined."""

from __future__ import annotations

from hypothesis import given
from hypothesis import strategies as st

from moldau.core.base.options import INT_MAX
from moldau.core.log.cleaner.segment_groups import SourceSegment, group_segments_by_size


def segment(base: int, size: int, index: int = 8, times: int = 12) -> SourceSegment:
    return SourceSegment(base, size, index, times)


def bases(groups: list[list[SourceSegment]]) -> list[list[int]]:
    return [[each.base_offset for each in group] for group in groups]


def test_segments_are_joined_up_to_the_size_of_one() -> None:
    segments = [segment(0, 40), segment(10, 40), segment(20, 30), segment(30, 60), segment(40, 50), segment(50, 50)]
    assert bases(group_segments_by_size(segments, max_bytes=110, max_index_bytes=1000, upto=60)) == [
        [0, 10, 20],
        [30, 40],
        [50],
    ]


def test_an_oversized_segment_forms_its_own_group() -> None:
    assert bases(
        group_segments_by_size(
            [segment(0, 500), segment(10, 1), segment(20, 1)], max_bytes=100, max_index_bytes=1000, upto=30
        )
    ) == [
        [0],
        [10, 20],
    ]


def test_both_indexes_have_their_bound() -> None:
    assert bases(
        group_segments_by_size(
            [segment(base=0, size=1, index=60, times=1), segment(base=10, size=1, index=60, times=1)],
            max_bytes=100,
            max_index_bytes=100,
            upto=20,
        )
    ) == [[0], [10]]
    assert bases(
        group_segments_by_size(
            [segment(base=0, size=1, index=1, times=60), segment(base=10, size=1, index=1, times=60)],
            max_bytes=100,
            max_index_bytes=100,
            upto=20,
        )
    ) == [[0], [10]]
    assert bases(
        group_segments_by_size(
            [segment(base=0, size=1, index=50, times=50), segment(base=10, size=1, index=50, times=50)],
            max_bytes=100,
            max_index_bytes=100,
            upto=20,
        )
    ) == [[0, 10]]


def test_offsets_fit_an_index_entry() -> None:
    # The last offset of a segment is not known, but it lies below where the next one begins.
    assert bases(group_segments_by_size([segment(0, 1), segment(10, 1)], 100, 1000, INT_MAX + 1)) == [[0, 10]]
    assert bases(group_segments_by_size([segment(0, 1), segment(10, 1)], 100, 1000, INT_MAX + 2)) == [[0], [10]]
    far = [segment(0, 1), segment(10, 1), segment(INT_MAX + 2, 1)]
    assert bases(group_segments_by_size(far, 100, 1000, INT_MAX + 5)) == [[0], [10, INT_MAX + 2]]
    assert bases(group_segments_by_size([segment(0, 1), segment(10, 0)], 100, 1000, 1 << 40)) == [[0, 10]]


@given(
    st.lists(
        st.tuples(st.integers(1, 1 << 31), st.integers(0, 50), st.integers(0, 50), st.integers(0, 50)),
        min_size=1,
        max_size=20,
    )
)
def test_every_segment_is_in_one_group_and_no_group_is_too_large(rows: list[tuple[int, int, int, int]]) -> None:
    segments: list[SourceSegment] = []
    base = 0
    for step, size, index, times in rows:
        segments.append(SourceSegment(base, size, index, times))
        base += step
    groups = group_segments_by_size(segments, 100, 80, base)
    assert [each for group in groups for each in group] == segments
    ends = {
        each.base_offset: end
        for each, end in zip(segments, [*(s.base_offset for s in segments[1:]), base], strict=True)
    }
    for group in groups:
        assert sum(each.size for each in group) <= 100
        assert sum(each.index_size for each in group) <= 80
        last = group[-1]
        assert len(group) == 1 or last.size == 0 or ends[last.base_offset] - 1 - group[0].base_offset <= INT_MAX
