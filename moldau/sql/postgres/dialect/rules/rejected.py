"""Lists PostgreSQL's functions that have no rule, although DuckDB has a function of the same name.

PostgreSQL's other functions without a rule need no entry, because DuckDB does not know them. Functions that
describe the server or its catalog, such as `pg_postmaster_start_time`, are left to DuckDB, as in catalog queries.
"""

_NAMES = """
    acosh array_reverse array_sort atanh bit_count cot current_query currval date_add enum_first enum_last
    enum_range factorial gamma get_bit json_object json_strip_nulls lgamma like_escape nextval pg_size_pretty
    regr_sxx regr_sxy regr_syy set_bit setseed setval txid_current uuid_extract_timestamp uuid_extract_version
    uuidv4 uuidv7
"""
REJECTED = frozenset(_NAMES.split())
