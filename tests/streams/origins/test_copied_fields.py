"""Steps that only copy fields pass on the masks of these fields, and no others."""

import msgspec
import pydantic
import pytest

from moldau.core.protocol.derivations import field_of
from moldau.serialization.masks.inheritance import inherited_masks
from moldau.serialization.masks.rules import HIDDEN, apply_rules, column_rules
from moldau.streams import App, col, count, max
from moldau.streams.origins.outputs import OutputOrigins


class Person(msgspec.Struct):
    email: str
    city: str


def hidden_fields(app, *fields):
    """Return the fields of the topic `out` that are hidden if `email` is masked in the topic `people`."""
    rules = column_rules("people", "email")
    mask = inherited_masks(OutputOrigins(app.plan()).derivations_of("out"), ["out"], rules.of, rules.released)["out"]
    shown = apply_rules(mask.value, {}, dict.fromkeys(fields))
    return "all" if shown == HIDDEN else " ".join(field for field in fields if shown[field])


@pytest.mark.parametrize("value", [dict, Person])
def test_a_table_with_new_keys_keeps_its_masks(value):
    app = App("shop")
    app.table("people", value=value, name="rows").with_key(col("city", str)).to("out")
    assert hidden_fields(app, "email", "city") == "email"


def test_merged_dicts_keep_their_masks():
    app = App("shop")
    app.stream("others").merge(app.stream("people"), name="both").to("out")
    assert hidden_fields(app, "email", "city") == "email"


def test_a_field_that_only_one_merged_stream_computes_is_hidden():
    app = App("shop")
    app.stream("others").merge(app.stream("people").with_columns(who=col("email", str)), name="both").to("out")
    assert hidden_fields(app, "who") == "all"


@pytest.mark.parametrize(
    ("value", "prefix", "hidden"), [(dict, "", "email"), (Person, "its_", "its_email"), (dict, "its_", "all")]
)
def test_joined_dicts_keep_their_masks(value, prefix, hidden):
    app = App("shop")
    app.stream("orders").join(app.table("people", value=value), prefix=prefix).to("out")
    assert hidden_fields(app, f"{prefix}email", f"{prefix}city", "total") == hidden


def test_a_field_of_a_joined_dict_is_found_by_its_prefix():
    app = App("shop")
    joined = app.stream("orders").join(app.table("people"), prefix="its_")
    joined.select(who=col("its_email", str), town=col("its_city", str)).to("out")
    assert hidden_fields(app, "who", "town") == "who"


def test_a_changelog_names_the_origins_of_its_columns():
    app = App("shop")
    app.stream("people", value=Person).group_by("city").aggregate("cities", contact=max("email"), n=count())
    derivations = OutputOrigins(app.plan()).derivations_of("shop-cities-changelog")
    assert {row.part for row in derivations if field_of(row.source_part) == "email"} == {"contact"}


class Model(pydantic.BaseModel):
    email: str
    city: str


class Trimming(Model):
    trim = pydantic.field_validator("city")(lambda city: city.strip())


class Validating(Model):
    copy_email = pydantic.field_validator("city")(lambda _city, info: info.data["email"])


class Serializing(Model):
    @pydantic.field_serializer("city")
    def copy_email(self, _city):
        return self.email


class Defaulting(Model):
    city: str = pydantic.Field(default_factory=lambda fields: fields["email"])


class Initializing(Model):
    def __init__(self, email):
        super().__init__(email=email, city=email)


@pytest.mark.parametrize("value", [Trimming, Validating, Serializing, Defaulting, Initializing])
def test_a_models_code_that_sees_other_fields_counts_as_a_function(value):
    app = App("shop")
    app.stream("people", value=value).to("out")
    assert hidden_fields(app, "email", "city") == ("email" if value is Trimming else "all")
