"""The types of a view's masked columns."""

import pytest

from moldau.client.views.declaration import ViewDeclaration, ViewKind
from moldau.serialization.masks.rules import FieldMask, TopicMask
from moldau.sql.service.record_masks import record_mask
from moldau.sql.views.column_types import column_types


@pytest.mark.parametrize(("keeps_structures", "partly_masked"), [(True, "JSON"), (False, "VARCHAR")])
def test_a_structure_with_a_masked_member_is_json_if_masks_follow_their_data(keeps_structures, partly_masked):
    columns = {"who": "STRUCT(email TEXT, city TEXT)", "salary": "BIGINT", "n": "BIGINT"}
    view = ViewDeclaration("shop", "v", "v", "", ViewKind.APPEND_ONLY, columns)
    mask = TopicMask(value=[FieldMask(fields=(("who", "email"), ("salary",)))], keeps_structures=keeps_structures)
    assert list(map(str, column_types(view, record_mask(mask)).values())) == [partly_masked, "VARCHAR", "BIGINT"]
