"""A parse is not disturbed by another one, which a collection would let a second thread begin."""

import ast
import gc

from moldau.worker.fingerprints.source_files import SourceFile


def test_a_program_is_parsed_although_each_collection_parses_too():
    def parse(phase, details):
        ast.parse("1")

    thresholds = gc.get_threshold()
    gc.set_threshold(100)
    gc.callbacks.append(parse)
    try:
        source = SourceFile("x = [[[1, 2]]]\n" * 100)
    finally:
        gc.callbacks.remove(parse)
        gc.set_threshold(*thresholds)
    assert len(source.tree.body) == 100
    assert gc.isenabled()
