"""Lists PostgreSQL's functions that have no rule, although DuckDB has a function of the same name.

PostgreSQL's other functions without a rule need no entry, because DuckDB does not know them.
"""

_NAMES = """
    acosh array_reverse array_sort atanh bit_count col_description cot current_query currval date_add enum_first
    enum_last enum_range factorial gamma get_bit has_column_privilege has_database_privilege
    has_foreign_data_wrapper_privilege has_function_privilege has_language_privilege has_sequence_privilege
    has_server_privilege has_tablespace_privilege inet_client_addr inet_client_port inet_server_addr
    inet_server_port json_object json_strip_nulls lgamma like_escape nextval pg_collation_is_visible
    pg_conf_load_time pg_conversion_is_visible pg_function_is_visible pg_has_role pg_is_other_temp_schema
    pg_my_temp_schema pg_opclass_is_visible pg_operator_is_visible pg_opfamily_is_visible pg_postmaster_start_time
    pg_size_pretty pg_sleep pg_timezone_names pg_ts_config_is_visible pg_ts_dict_is_visible pg_ts_parser_is_visible
    pg_ts_template_is_visible pg_type_is_visible regr_sxx regr_sxy regr_syy set_bit setseed setval shobj_description
    txid_current uuid_extract_timestamp uuid_extract_version uuidv4 uuidv7
"""
REJECTED = frozenset(_NAMES.split())
