"""A program's status names its guarantee, and the reasons for it."""

from moldau.client.pipeline.reports import Consistency, Guarantee, ProgramReport, weakest_consistency
from moldau.streams.runtime.guarantee import consistency


def test_whole_transactions_need_cuts_for_all_sources_and_one_process():
    obstacles = {"a": "", "b": "no cuts"}
    assert consistency(["a"], obstacles, {}, is_alone=True) == Consistency(Guarantee.TRANSACTIONS)
    assert consistency(["a"], obstacles, {}, is_alone=False).guarantee is Guarantee.EVENTUAL
    assert consistency(["a", "b"], obstacles, {"out": "a call"}, is_alone=True) == Consistency(
        Guarantee.OFFSETS, ["a: whole database transactions", "b: no cuts", "out is eventual, because of a call"]
    )
    assert consistency([], {}, {"out": "a call"}, is_alone=True).guarantee is Guarantee.EVENTUAL
    assert consistency([], {}, {}, is_alone=True) is None


def test_the_weakest_instance_counts_and_hidden_topics_are_not_named():
    weak = ProgramReport(inputs=["secret"], consistency=Consistency(Guarantee.OFFSETS, ["secret: no cuts"]))
    strong = ProgramReport(consistency=Consistency(Guarantee.TRANSACTIONS))
    assert weakest_consistency([strong, ProgramReport(), weak.limited_to([])]) == Consistency(Guarantee.OFFSETS)
