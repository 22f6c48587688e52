"""The built-in SQL functions that change nothing outside the session, by protocol.

A function that is missing here is assumed to write. The lists also contain types and keywords that
may precede a parenthesis, unless an application's function could have their name.
"""

from __future__ import annotations

from splitbrain.substrates.proxy.protocols.signatures import vocabulary

_COMMON = """
    abs acos ascii asin atan atan2 avg bit_and bit_length bit_or bit_xor cast ceil ceiling char
    char_length character_length coalesce concat concat_ws convert cos count cume_dist current_time
    current_timestamp current_user date decimal degrees dense_rank exp extract first_value floor
    format greatest lag last_value lead least left length ln localtime localtimestamp log log10 lower
    lpad ltrim max md5 min mod now nth_value ntile nullif octet_length percent_rank percentile_cont
    percentile_disc pi position pow power radians rank regexp_instr regexp_replace regexp_substr
    repeat replace reverse right round row_number rpad rtrim sign sin sqrt stddev stddev_pop
    stddev_samp substr substring sum tan time timestamp trim upper var_pop var_samp varchar variance
    version json_object
"""
_POSTGRES = """
    array cube grouping lateral numeric offset overlay rollup
    age array_agg array_append array_cat array_dims array_length array_lower array_ndims
    array_position array_positions array_prepend array_remove array_replace array_to_json
    array_to_string array_upper bool_and bool_or btrim cardinality chr clock_timestamp col_description
    convert_from convert_to current_database current_schema current_schemas current_setting currval
    date_bin date_part date_trunc daterange decode encode every format_type gen_random_uuid
    generate_series generate_subscripts has_column_privilege has_database_privilege
    has_schema_privilege has_table_privilege hashtext hashtextextended inet_client_addr
    inet_server_addr inet_server_port initcap int4range int8range isempty isfinite json_agg
    json_array_elements json_array_elements_text json_array_length json_build_array json_build_object
    json_each json_each_text json_extract_path json_extract_path_text json_object_agg
    json_object_keys json_populate_record json_populate_recordset json_strip_nulls json_to_record
    json_to_recordset json_typeof jsonb_agg jsonb_array_elements jsonb_array_elements_text
    jsonb_array_length jsonb_build_array jsonb_build_object jsonb_each jsonb_each_text jsonb_exists
    jsonb_extract_path jsonb_extract_path_text jsonb_insert jsonb_object jsonb_object_agg
    jsonb_object_keys jsonb_path_exists jsonb_path_match jsonb_path_query jsonb_path_query_array
    jsonb_path_query_first jsonb_populate_record jsonb_populate_recordset jsonb_pretty jsonb_set
    jsonb_strip_nulls jsonb_to_record jsonb_to_recordset jsonb_typeof lastval make_date make_interval
    make_time make_timestamp make_timestamptz num_nonnulls num_nulls numrange obj_description
    pg_advisory_unlock_all pg_backend_pid pg_client_encoding pg_collation_is_visible pg_column_size
    pg_current_wal_lsn pg_database_size pg_encoding_to_char pg_function_is_visible
    pg_get_constraintdef pg_get_expr pg_get_function_arguments pg_get_function_identity_arguments
    pg_get_function_result pg_get_functiondef pg_get_indexdef pg_get_keywords pg_get_partkeydef
    pg_get_serial_sequence pg_get_triggerdef pg_get_userbyid pg_get_viewdef pg_has_role
    pg_is_in_recovery pg_is_other_temp_schema pg_last_wal_replay_lsn pg_my_temp_schema
    pg_postmaster_start_time pg_relation_size pg_size_pretty pg_sleep pg_table_is_visible
    pg_total_relation_size pg_type_is_visible pg_typeof phraseto_tsquery plainto_tsquery quote_ident
    quote_literal quote_nullable random regexp_match regexp_matches regexp_split_to_array
    regexp_split_to_table row_to_json set_config setweight sha256 shobj_description split_part
    starts_with statement_timestamp string_agg string_to_array strpos timeofday timezone to_char
    to_date to_hex to_json to_jsonb to_number to_regclass to_regnamespace to_regproc to_regtype
    to_timestamp to_tsquery to_tsvector transaction_timestamp translate trunc ts_headline ts_rank
    ts_rank_cd tsrange tstzrange txid_current unnest websearch_to_tsquery width_bucket
"""
_MYSQL = """
    binary div if index key match partition regexp rlike xor
    adddate addtime bin coercibility collation charset connection_id conv convert_tz crc32 curdate
    current_date curtime database date_add date_format date_sub datediff day dayname dayofmonth
    dayofweek dayofyear elt field find_in_set found_rows from_base64 from_days from_unixtime
    group_concat hex hour ifnull inet_aton inet_ntoa instr isnull json_array json_array_append
    json_arrayagg json_contains json_contains_path json_extract json_insert json_keys json_length
    json_merge_patch json_objectagg json_overlaps json_quote json_remove json_replace json_search
    json_set json_type json_unquote json_valid json_value last_day last_insert_id lcase locate log2
    makedate microsecond mid minute month monthname quarter quote rand row_count schema sec_to_time
    second session_user sha1 sha2 sleep space str_to_date strcmp subdate substring_index subtime
    sysdate time_format time_to_sec timediff timestampadd timestampdiff to_base64 to_days truncate
    ucase unhex unix_timestamp user utc_date utc_time utc_timestamp uuid week weekday year yearweek
"""
HARMLESS_FUNCTIONS = {
    "postgres": vocabulary(f"{_COMMON} {_POSTGRES}".upper()),
    "mysql": vocabulary(f"{_COMMON} {_MYSQL}".upper()),
}
