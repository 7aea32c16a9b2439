"""Lists PostgreSQL's functions that have no rule. DuckDB may have a function of the same name that differs.

The list omits PostgreSQL's internal functions, such as those that implement an operator. It also omits the functions
about the server that DuckDB has, such as `pg_postmaster_start_time`. They are left to DuckDB, as in catalog queries.
"""

# These are part of PostgreSQL's grammar, so `pg_proc` does not list them. Each has advice on what to write instead.
JSON_SYNTAX = {
    "JSON_ARRAY": "use jsonb_build_array",
    "JSON_ARRAYAGG": "use jsonb_agg",
    "JSON_EXISTS": "use the operator ?",
    "JSON_OBJECTAGG": "use jsonb_object_agg",
    "JSON_QUERY": "use -> or #>",
    "JSON_SCALAR": "use to_jsonb",
    "JSON_SERIALIZE": "cast the value to text",
    "JSON_TABLE": "use jsonb_array_elements and ->>",
    "JSON_VALUE": "use ->> or #>>",
}
_NAMES = """
    abbrev aclcontains acldefault aclexplode aclinsert aclremove acosd acosh amvalidate area array_dims array_fill
    array_larger array_reverse array_sample array_shuffle array_smaller array_sort array_to_tsvector asind atan2d atand
    atanh bit bit_count bound_box box bpchar bpchar_larger bpchar_smaller brin_desummarize_range
    brin_summarize_new_values brin_summarize_range broadcast btequalimage btvarstrequalimage cash_words cashlarger
    cashsmaller center char cidr circle clock_timestamp convert cosd cot cotd current_query currtid2 currval
    cursor_to_xml cursor_to_xmlschema database_to_xml database_to_xml_and_xmlschema database_to_xmlschema date_add
    date_larger date_smaller date_subtract datemultirange daterange daterange_canonical daterange_subdiff dexp diagonal
    diameter dlog1 dlog10 dround dtrunc enum_first enum_larger enum_last enum_range enum_smaller erf erfc factorial
    family float4larger float4smaller float8larger float8smaller fmgr_c_validator fmgr_internal_validator
    fmgr_sql_validator gamma get_bit get_byte get_current_ts_config getdatabaseencoding getpgusername
    gin_clean_pending_list gin_cmp_tslexeme gin_compare_jsonb has_parameter_privilege has_type_privilege height
    hostmask icu_unicode_version inet_merge inet_same_family int2larger int2smaller int4inc int4larger int4multirange
    int4range int4range_canonical int4range_subdiff int4smaller int8dec int8dec_any int8inc int8inc_any int8larger
    int8multirange int8range int8range_canonical int8range_subdiff int8smaller interval_larger interval_smaller
    is_normalized isclosed ishorizontal isopen isparallel isperp isvertical json_agg_strict json_object
    json_object_agg_strict json_object_agg_unique json_object_agg_unique_strict json_populate_record
    json_populate_recordset json_strip_nulls json_to_record json_to_recordset json_to_tsvector jsonb_agg_strict
    jsonb_insert jsonb_object jsonb_object_agg_strict jsonb_object_agg_unique jsonb_object_agg_unique_strict
    jsonb_path_exists jsonb_path_exists_tz jsonb_path_match jsonb_path_match_tz jsonb_path_query jsonb_path_query_array
    jsonb_path_query_array_tz jsonb_path_query_first jsonb_path_query_first_tz jsonb_path_query_tz jsonb_populate_record
    jsonb_populate_record_valid jsonb_populate_recordset jsonb_set_lax jsonb_to_record jsonb_to_recordset
    jsonb_to_tsvector lastval lgamma like like_escape line lo_close lo_creat lo_create lo_export lo_from_bytea lo_get
    lo_import lo_lseek lo_lseek64 lo_open lo_put lo_tell lo_tell64 lo_truncate lo_truncate64 lo_unlink loread lowrite
    lseg macaddr macaddr8 macaddr8_set7bit makeaclitem masklen min_scale money multirange
    multirange_intersect_agg_transfn mxid_age nameconcatoid netmask network network_larger network_smaller nextval
    normalize notlike npoints num_nonnulls num_nulls numeric_div_trunc numeric_exp numeric_inc numeric_larger numeric_ln
    numeric_log numeric_smaller numeric_sqrt nummultirange numnode numrange numrange_subdiff oid oidlarger oidsmaller
    oidvectortypes overlaps path pclose pg_advisory_lock pg_advisory_lock_shared pg_advisory_unlock
    pg_advisory_unlock_shared pg_advisory_xact_lock pg_advisory_xact_lock_shared pg_available_extension_versions
    pg_available_wal_summaries pg_backup_start pg_backup_stop pg_basetype pg_blocking_pids pg_char_to_encoding
    pg_collation_actual_version pg_collation_for pg_column_compression pg_column_is_updatable pg_column_size
    pg_column_toast_chunk_id pg_config pg_control_checkpoint pg_control_init pg_control_recovery pg_control_system
    pg_copy_logical_replication_slot pg_copy_physical_replication_slot pg_create_logical_replication_slot
    pg_create_physical_replication_slot pg_create_restore_point pg_current_logfile pg_current_snapshot
    pg_current_wal_flush_lsn pg_current_wal_insert_lsn pg_current_wal_lsn pg_current_xact_id
    pg_current_xact_id_if_assigned pg_cursor pg_database_collation_actual_version pg_describe_object
    pg_drop_replication_slot pg_encoding_max_length pg_event_trigger_ddl_commands pg_event_trigger_dropped_objects
    pg_event_trigger_table_rewrite_oid pg_event_trigger_table_rewrite_reason pg_export_snapshot pg_extension_config_dump
    pg_extension_update_paths pg_filenode_relation pg_get_backend_memory_contexts pg_get_catalog_foreign_keys
    pg_get_function_arg_default pg_get_function_identity_arguments pg_get_function_sqlbody pg_get_functiondef
    pg_get_multixact_members pg_get_object_address pg_get_partition_constraintdef pg_get_publication_tables
    pg_get_replica_identity_index pg_get_replication_slots pg_get_shmem_allocations pg_get_statisticsobjdef
    pg_get_statisticsobjdef_expressions pg_get_wait_events pg_get_wal_replay_pause_state pg_get_wal_resource_managers
    pg_get_wal_summarizer_state pg_hba_file_rules pg_ident_file_mappings pg_identify_object
    pg_identify_object_as_address pg_import_system_collations pg_index_column_has_property pg_index_has_property
    pg_indexam_has_property pg_indexam_progress_phasename pg_input_error_info pg_input_is_valid pg_is_wal_replay_paused
    pg_isolation_test_session_is_blocked pg_jit_available pg_last_committed_xact pg_last_wal_receive_lsn
    pg_last_wal_replay_lsn pg_last_xact_replay_timestamp pg_listening_channels pg_lock_status
    pg_log_backend_memory_contexts pg_log_standby_snapshot pg_logical_emit_message pg_logical_slot_get_binary_changes
    pg_logical_slot_get_changes pg_logical_slot_peek_binary_changes pg_logical_slot_peek_changes pg_ls_archive_statusdir
    pg_ls_dir pg_ls_logdir pg_ls_logicalmapdir pg_ls_logicalsnapdir pg_ls_replslotdir pg_ls_tmpdir pg_ls_waldir pg_lsn
    pg_lsn_larger pg_lsn_smaller pg_mcv_list_items pg_nextoid pg_notification_queue_usage pg_notify pg_options_to_table
    pg_partition_root pg_partition_tree pg_prepared_statement pg_prepared_xact pg_promote pg_read_binary_file
    pg_read_file pg_relation_filenode pg_relation_filepath pg_relation_is_updatable pg_reload_conf
    pg_replication_origin_advance pg_replication_origin_create pg_replication_origin_drop pg_replication_origin_oid
    pg_replication_origin_progress pg_replication_origin_session_is_setup pg_replication_origin_session_progress
    pg_replication_origin_session_reset pg_replication_origin_session_setup pg_replication_origin_xact_reset
    pg_replication_origin_xact_setup pg_replication_slot_advance pg_rotate_logfile pg_safe_snapshot_blocking_pids
    pg_sequence_last_value pg_sequence_parameters pg_settings_get_flags pg_show_all_file_settings pg_show_all_settings
    pg_show_replication_origin_status pg_size_bytes pg_sleep_for pg_sleep_until pg_snapshot_xip pg_snapshot_xmax
    pg_snapshot_xmin pg_split_walfile_name pg_stat_clear_snapshot pg_stat_file pg_stat_force_next_flush
    pg_stat_have_stats pg_stat_reset pg_stat_reset_replication_slot pg_stat_reset_shared
    pg_stat_reset_single_function_counters pg_stat_reset_single_table_counters pg_stat_reset_slru
    pg_stat_reset_subscription_stats pg_statistics_obj_is_visible pg_stop_making_pinned_objects pg_switch_wal
    pg_sync_replication_slots pg_tablespace_databases pg_tablespace_size pg_timezone_abbrevs pg_trigger_depth
    pg_try_advisory_lock pg_try_advisory_lock_shared pg_try_advisory_xact_lock pg_try_advisory_xact_lock_shared
    pg_visible_in_snapshot pg_wal_lsn_diff pg_wal_replay_pause pg_wal_replay_resume pg_wal_summary_contents
    pg_walfile_name pg_walfile_name_offset pg_xact_commit_timestamp pg_xact_commit_timestamp_origin pg_xact_status
    phraseto_tsquery plainto_tsquery point polygon popen postgresql_fdw_validator query_to_xml
    query_to_xml_and_xmlschema query_to_xmlschema querytree radius random_normal range_agg range_intersect_agg
    range_intersect_agg_transfn range_merge regclass regexp_instr regr_sxx regr_sxy regr_syy row_security_active scale
    schema_to_xml schema_to_xml_and_xmlschema schema_to_xmlschema set_bit set_byte set_masklen setseed setval setweight
    sha224 sha384 sha512 similar_escape similar_to_escape sind slope spg_poly_quad_compress strip system_user
    table_to_xml table_to_xml_and_xmlschema table_to_xmlschema tand text_larger text_smaller textlen tidlarger
    tidsmaller time_larger time_smaller timeofday timestamp_larger timestamp_smaller timestamptz_larger
    timestamptz_smaller timetz timetz_larger timetz_smaller to_ascii to_bin to_number to_oct to_regcollation
    to_regnamespace to_regoper to_regoperator to_regproc to_regprocedure to_regrole to_regtypemod to_tsquery to_tsvector
    trim_array trim_scale ts_debug ts_delete ts_filter ts_headline ts_lexize ts_parse ts_rank ts_rank_cd ts_rewrite
    ts_stat ts_token_type tsmultirange tsquery_phrase tsrange tsrange_subdiff tstzmultirange tstzrange tstzrange_subdiff
    tsvector_to_array txid_current txid_current_if_assigned txid_current_snapshot txid_snapshot_xip txid_snapshot_xmax
    txid_snapshot_xmin txid_status txid_visible_in_snapshot unicode_assigned unicode_version unistr
    uuid_extract_timestamp uuid_extract_version uuidv4 uuidv7 varbit websearch_to_tsquery width xid xid8_larger
    xid8_smaller xml xml_is_well_formed xml_is_well_formed_content xml_is_well_formed_document xmlagg xmlcomment
    xmlexists xmltext xmlvalidate xpath xpath_exists
"""
REJECTED = frozenset(_NAMES.split())
TEXT_SEARCH_ADVICE = "search with ILIKE '%word%' or ~*, which is icontains or iregex in Django"
JSON_PATH_ADVICE = "use jsonb_array_elements with ->>, or test with @> or ?"
# The keys are parts of the functions' names.
_ADVICE = {
    "jsonb_path_": JSON_PATH_ADVICE,
    "_to_record": "call it in FROM without WITH ORDINALITY, and add AS x(sku text, quantity int)",
    "_populate_record": "use jsonb_to_record or jsonb_to_recordset",
    "tsvector": TEXT_SEARCH_ADVICE,
    "tsquery": TEXT_SEARCH_ADVICE,
    "enum_": "get the labels in use with SELECT DISTINCT and ORDER BY, or list all labels with VALUES",
    "range": "compare with the bounds, as in low <= x AND x < high, and add OR high IS NULL for an open end",
}


def advice_for(function: str) -> str:
    """Return what to write instead of a rejected function, or an empty string if nothing is known."""
    return next((advice for part, advice in _ADVICE.items() if part in function), "")
