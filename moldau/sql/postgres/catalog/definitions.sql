-- Defines PostgreSQL's catalog in DuckDB. Clients see the names that start with pg_ in pg_catalog, and the others in
-- information_schema. Where a table or function is missing here, they get DuckDB's version of it.
-- The fixed OIDs are PostgreSQL's: 10 is the owner, 11 is pg_catalog, 2200 is public, and 1259 is pg_class.
-- DuckDB lacks three types: UINTEGER stands for oid, USMALLINT[] for int2vector, and ENUM(',') for "char".

-- contents.py fills these five tables.

CREATE TABLE known_schemas (oid UINTEGER, name TEXT);
CREATE TABLE known_tables (oid UINTEGER, schema_oid UINTEGER, schema_name TEXT, name TEXT, description TEXT,
    key_names TEXT[], key_numbers INT2[], is_visible BOOL);
CREATE TABLE known_columns (table_oid UINTEGER, number INT2, name TEXT, type_oid UINTEGER, modifier INT,
    is_not_null BOOL);
CREATE TABLE known_types (oid UINTEGER, name TEXT, sql_name TEXT, size INT2, array_oid UINTEGER, element_oid UINTEGER);
CREATE TABLE known_settings (name TEXT, setting TEXT);

CREATE VIEW known_keys AS
SELECT oid + 1 AS oid, oid AS table_oid, schema_oid, schema_name, name || '_pkey' AS name, name AS table_name,
    key_names, key_numbers, is_visible
FROM known_tables WHERE len(key_names) > 0;

-- An index has columns of its own, which are numbered in the order of the key.
CREATE VIEW known_attributes AS
FROM known_columns UNION ALL
SELECT oid, list_position(key_numbers, number)::INT2, known_columns.name, type_oid, modifier, false
FROM known_keys JOIN known_columns USING (table_oid) WHERE list_contains(key_numbers, number);

-- sampling.py runs a client's conditions on this view. Only the tables in public may need a sample.
CREATE VIEW table_identities AS
SELECT oid, oid AS attrelid, name AS relname, name AS table_name, schema_name AS table_schema
FROM known_tables WHERE schema_name = 'public';

-- pg_catalog

CREATE VIEW pg_namespace AS SELECT oid, name AS nspname, 10 AS nspowner, NULL::TEXT[] AS nspacl FROM known_schemas;

CREATE VIEW pg_database AS
SELECT 5 AS oid, 'moldau' AS datname, 10 AS datdba, 6 AS encoding, 'c' AS datlocprovider, false AS datistemplate,
    true AS datallowconn, -1 AS datconnlimit, 1663 AS dattablespace, 'C' AS datcollate, 'C' AS datctype,
    NULL::TEXT AS datlocale, NULL::TEXT AS daticulocale, NULL::TEXT AS daticurules, NULL::TEXT[] AS datacl;

CREATE VIEW pg_roles AS
SELECT 10 AS oid, current_user AS rolname, false AS rolsuper, true AS rolinherit, false AS rolcreaterole,
    false AS rolcreatedb, true AS rolcanlogin, false AS rolreplication, -1 AS rolconnlimit, false AS rolbypassrls,
    NULL::TIMESTAMPTZ AS rolvaliduntil;

CREATE VIEW pg_user AS
SELECT rolname AS usename, oid AS usesysid, false AS usecreatedb, false AS usesuper FROM pg_roles;
CREATE VIEW pg_tablespace AS SELECT 1663 AS oid, 'pg_default' AS spcname, 10 AS spcowner, NULL::TEXT[] AS spcacl;
CREATE VIEW pg_am AS FROM (VALUES (403, 'btree', 'i')) AS methods(oid, amname, amtype);
CREATE VIEW pg_settings AS SELECT *, NULL::TEXT AS unit, NULL::TEXT AS short_desc FROM known_settings;

CREATE VIEW pg_class AS
SELECT *, 0 AS reltype, 0 AS reloftype, 10 AS relowner, 0 AS reltablespace, 0 AS relpages,
    -1::REAL AS reltuples, 0 AS reltoastrelid, false AS relisshared, 'p' AS relpersistence, 0 AS relchecks,
    false AS relhasrules, false AS relhastriggers, false AS relhassubclass, false AS relrowsecurity,
    false AS relforcerowsecurity, true AS relispopulated, 'd' AS relreplident, false AS relispartition,
    NULL::TEXT[] AS relacl, NULL::TEXT[] AS reloptions, NULL::TEXT AS relpartbound
FROM (
    SELECT oid, name AS relname, 'r' AS relkind, 0 AS relam, len(key_names) > 0 AS relhasindex,
        schema_oid AS relnamespace
    FROM known_tables
    UNION ALL SELECT oid, name, 'i', 403, false, schema_oid FROM known_keys
);

CREATE VIEW pg_attribute AS
SELECT table_oid AS attrelid, attributes.name AS attname, type_oid AS atttypid, size AS attlen, number AS attnum,
    modifier AS atttypmod, sign(element_oid) AS attndims, 'p' AS attstorage, '' AS attcompression,
    is_not_null AS attnotnull, false AS atthasdef, '' AS attidentity, '' AS attgenerated, false AS attisdropped,
    true AS attislocal, 0 AS attinhcount, -1 AS attstattarget, 0 AS attcollation, NULL::TEXT[] AS attacl,
    NULL::TEXT[] AS attoptions, NULL::TEXT[] AS attfdwoptions
FROM known_attributes AS attributes JOIN known_types ON oid = type_oid ORDER BY attrelid, attnum;

CREATE VIEW pg_type AS
SELECT oid, name AS typname, 11 AS typnamespace, 10 AS typowner, size AS typlen, 'b' AS typtype, true AS typisdefined,
    CASE WHEN element_oid > 0 THEN 'A' WHEN name = 'bool' THEN 'B' WHEN name = 'interval' THEN 'T'
        WHEN name ~ '^(int|float|numeric|oid)' THEN 'N' WHEN name ~ '^(date|time)' THEN 'D'
        WHEN name ~ 'text|char|name' THEN 'S' ELSE 'U' END AS typcategory,
    ','::ENUM(',') AS typdelim, 0 AS typrelid, element_oid AS typelem, array_oid AS typarray,
    prefix || 'in' AS typinput, false AS typnotnull, 0 AS typbasetype, -1 AS typtypmod,
    0 AS typndims, 0 AS typcollation, NULL::TEXT AS typdefault, NULL::TEXT[] AS typacl,
    prefix || 'out' AS typoutput, prefix || 'recv' AS typreceive, prefix || 'send' AS typsend
FROM (
    -- ADBC recognizes a type by the names of its functions.
    SELECT *, CASE WHEN element_oid > 0 THEN 'array_'
        WHEN name ~ '^(date|time|interval|numeric|uuid|json)' THEN name || '_' ELSE name END AS prefix
    FROM known_types
);

CREATE VIEW pg_index AS
SELECT oid AS indexrelid, table_oid AS indrelid, len(key_names) AS indnatts, indnatts AS indnkeyatts,
    true AS indisunique, false AS indnullsnotdistinct, true AS indisprimary, false AS indisexclusion,
    true AS indimmediate, false AS indisclustered, true AS indisvalid, true AS indisready, false AS indisreplident,
    key_numbers::USMALLINT[] AS indkey, [0 FOR number IN key_numbers] AS indclass, indclass::USMALLINT[] AS indoption,
    indclass AS indcollation, NULL::TEXT AS indexprs, NULL::TEXT AS indpred
FROM known_keys;

CREATE VIEW pg_constraint AS
SELECT oid, name AS conname, schema_oid AS connamespace, 'p' AS contype, false AS condeferrable, false AS condeferred,
    true AS convalidated, table_oid AS conrelid, 0 AS contypid, oid AS conindid, 0 AS conparentid, 0 AS confrelid,
    ' ' AS confupdtype, ' ' AS confdeltype, ' ' AS confmatchtype, true AS conislocal, 0 AS coninhcount,
    true AS connoinherit, false AS conperiod, key_numbers AS conkey, NULL::INT2[] AS confkey, NULL::TEXT AS conbin
FROM known_keys;

CREATE VIEW pg_description AS
SELECT oid AS objoid, 1259 AS classoid, 0 AS objsubid, description FROM known_tables WHERE description IS NOT NULL;

CREATE VIEW pg_tables AS
SELECT schema_name AS schemaname, name AS tablename, current_user AS tableowner, NULL::TEXT AS tablespace,
    len(key_names) > 0 AS hasindexes, false AS hasrules, false AS hastriggers, false AS rowsecurity
FROM known_tables;

CREATE VIEW pg_stat_user_tables AS
SELECT oid AS relid, schema_name AS schemaname, name AS relname, NULL::BIGINT AS n_live_tup FROM known_tables;

-- Moldau has none of these objects, but clients ask for them.

CREATE TABLE pg_auth_members (roleid OID, member OID, grantor OID, admin_option BOOL);
CREATE TABLE pg_collation (oid OID, collname TEXT, collnamespace OID);
CREATE TABLE pg_extension (oid OID, extname TEXT, extowner OID, extnamespace OID, extversion TEXT);
CREATE TABLE pg_foreign_table (ftrelid OID, ftserver OID, ftoptions TEXT[]);
CREATE TABLE pg_inherits (inhrelid OID, inhparent OID, inhseqno INT, inhdetachpending BOOL);
CREATE TABLE pg_language (oid OID, lanname TEXT);
CREATE TABLE pg_matviews (schemaname TEXT, matviewname TEXT, matviewowner TEXT, definition TEXT);
CREATE TABLE pg_opclass (oid OID, opcname TEXT, opcdefault BOOL);
CREATE TABLE pg_policy (oid OID, polname TEXT, polrelid OID, polcmd TEXT, polpermissive BOOL, polroles OID[],
    polqual TEXT, polwithcheck TEXT);
CREATE TABLE pg_proc (oid OID, proname TEXT, pronamespace OID, proowner OID, prokind TEXT, prorettype OID,
    proargtypes OID[], proallargtypes OID[], proargmodes TEXT[], proargnames TEXT[], proretset BOOL,
    proargdefaults TEXT, prolang OID, provolatile TEXT, proparallel TEXT, prosecdef BOOL, prosrc TEXT, proacl TEXT[]);
CREATE TABLE pg_publication (oid OID, pubname TEXT, puballtables BOOL);
CREATE TABLE pg_publication_namespace (pnpubid OID, pnnspid OID);
CREATE TABLE pg_publication_rel (prpubid OID, prrelid OID, prqual TEXT, prattrs INT2[]);
CREATE TABLE pg_range (rngtypid UINTEGER, rngsubtype UINTEGER, rngmultitypid UINTEGER);
CREATE TABLE pg_shdescription (objoid OID, classoid OID, description TEXT);
CREATE TABLE pg_statistic_ext (oid OID, stxrelid OID, stxname TEXT, stxnamespace OID, stxstattarget INT,
    stxkind TEXT[]);
CREATE TABLE pg_trigger (oid OID, tgrelid OID, tgname TEXT, tgfoid OID, tgenabled TEXT, tgisinternal BOOL);
CREATE TABLE pg_views (schemaname TEXT, viewname TEXT, viewowner TEXT, definition TEXT);
CREATE TABLE views (table_catalog TEXT, table_schema TEXT, table_name TEXT, view_definition TEXT);

-- information_schema

CREATE VIEW schemata AS
SELECT 'moldau' AS catalog_name, nspname AS schema_name, current_user AS schema_owner FROM pg_namespace;

CREATE VIEW tables AS
SELECT 'moldau' AS table_catalog, schema_name AS table_schema, name AS table_name, 'BASE TABLE' AS table_type,
    'NO' AS is_insertable_into, 'NO' AS is_typed
FROM known_tables;

CREATE VIEW columns AS
SELECT 'moldau' AS table_catalog, schema_name AS table_schema, known_tables.name AS table_name,
    known_columns.name AS column_name, number::INT AS ordinal_position, NULL::TEXT AS column_default,
    if(is_not_null, 'NO', 'YES') AS is_nullable, if(element_oid > 0, 'ARRAY', sql_name) AS data_type,
    NULL::INT AS character_maximum_length,
    (nullif(modifier, -1) - 4) >> 16 AS numeric_precision, (nullif(modifier, -1) - 4) & 65535 AS numeric_scale,
    if(sql_name ^@ 'time', 6, NULL) AS datetime_precision, NULL::TEXT AS collation_name, NULL::TEXT AS domain_name,
    'moldau' AS udt_catalog, 'pg_catalog' AS udt_schema, known_types.name AS udt_name, 'NO' AS is_identity,
    'NEVER' AS is_generated, NULL::TEXT AS generation_expression, 'NO' AS is_updatable
FROM known_columns JOIN known_tables ON known_tables.oid = table_oid JOIN known_types ON known_types.oid = type_oid
ORDER BY table_name, number;

CREATE VIEW table_constraints AS
SELECT 'moldau' AS constraint_catalog, schema_name AS constraint_schema, name AS constraint_name,
    'moldau' AS table_catalog, schema_name AS table_schema, table_name, 'PRIMARY KEY' AS constraint_type
FROM known_keys;

CREATE VIEW key_column_usage AS
SELECT table_constraints.* EXCLUDE constraint_type, unnest(key_names) AS column_name,
    generate_subscripts(key_names, 1) AS ordinal_position, NULL::INT AS position_in_unique_constraint
FROM table_constraints JOIN known_keys USING (table_name) WHERE table_schema = schema_name;

CREATE VIEW constraint_column_usage AS FROM key_column_usage;

-- Functions. A macro looks up its argument in a map, outside the subquery that builds the map. Inside that subquery,
-- an argument such as `oid` would mean the subquery's own column.

CREATE MACRO main.array_lower(items, dimension) AS if(len(items) > 0, 1, NULL);
CREATE MACRO main.array_upper(items, dimension) AS nullif(len(items), 0);
CREATE MACRO main._pg_expandarray(items) AS unnest(list_transform(items, lambda x, n: {'x': x, 'n': n}));
CREATE MACRO main.pg_vector_slice(items) AS items::INT2[];
CREATE MACRO main.pg_pairs(lefts, rights) AS TABLE SELECT unnest(lefts), unnest(rights);
CREATE MACRO main.pg_numbered_pairs(lefts, rights) AS TABLE
    SELECT unnest(lefts), unnest(rights), generate_subscripts(list_zip(lefts, rights), 1) AS ordinality;
CREATE MACRO main.pg_available_extensions() AS TABLE SELECT '' AS name, '' AS default_version, '' AS comment LIMIT 0;
CREATE MACRO main.pg_get_keywords() AS TABLE SELECT keyword_name AS word FROM duckdb_keywords();

CREATE MACRO main.quote_ident(identifier) AS if(
    identifier ~ '^[a-z_][a-z0-9_]*$'
        AND identifier NOT IN (SELECT keyword_name FROM duckdb_keywords() WHERE keyword_category ~ '^(reserved|type)'),
    identifier, '"' || replace(identifier, '"', '""') || '"');

CREATE MACRO main.pg_shown_name(schema_name, object_name, is_visible) AS
    if(is_visible, '', quote_ident(schema_name) || '.') || quote_ident(object_name);

-- The port is read-only. Whether a user may read a topic is decided by the broker, when a query reads it.
CREATE MACRO main.has_table_privilege(a, b, c := NULL) AS coalesce(c, b::TEXT) ~* 'select *(,|$)';
CREATE MACRO main.has_any_column_privilege(a, b, c := NULL) AS has_table_privilege(a, b, c);
CREATE MACRO main.has_schema_privilege(a, b, c := NULL) AS coalesce(c, b::TEXT) ~* 'usage *(,|$)';

CREATE MACRO main.pg_table_is_visible(object_oid) AS (
    SELECT map(list(oid), list(is_visible))
    FROM (FROM postgres_catalog.known_tables UNION ALL BY NAME FROM postgres_catalog.known_keys)
)[object_oid::BIGINT];

-- rewriting.py turns `format` into pg_catalog_format, and passes each value in the forms for %s, %I and %L.
CREATE MACRO main.pg_format_forms(value) AS MAP {
    's': concat(value), 'I': quote_ident(value::TEXT),
    'L': coalesce('''' || replace(value::TEXT, '''', '''''') || '''', 'NULL')};

-- The arguments are passed in a list, because the body of a lambda cannot contain a subquery.
CREATE MACRO main.pg_catalog_format(pattern, value_forms) AS list_transform(
    [{'parts': regexp_extract_all(pattern, '%.?|[^%]+'), 'forms': value_forms::MAP(TEXT, TEXT)[]}],
    lambda pg_call: array_to_string(list_transform(pg_call.parts, lambda pg_part, pg_position: CASE
        WHEN pg_part = '%%' THEN '%'
        WHEN pg_part[1] <> '%' THEN pg_part
        ELSE coalesce(
            pg_call.forms[len([1 FOR pg_used IN pg_call.parts[:pg_position] IF pg_used ~ '^%[sIL]'])][pg_part[2]],
            error('in a catalog query, format supports only %s, %I and %L, and needs a value for each'))
        END), ''))[1];

CREATE MACRO main.parse_ident(path) AS [
    if(part ^@ '"', replace(part[2:-2], '""', '"'), lower(part))
    FOR part IN regexp_extract_all(path, '("[^"]*")+|[^. ]+')];

CREATE MACRO main.format_type(type_oid, modifier) AS replace(
    (SELECT map(list(oid), list(sql_name)) FROM postgres_catalog.known_types)[type_oid::BIGINT], 'numeric',
    if(modifier::INT >= 4,
        format('numeric({},{})', (modifier::INT - 4) >> 16, (modifier::INT - 4) & 65535), 'numeric'));

CREATE MACRO main.obj_description(object_oid, catalog_name := NULL) AS
    (SELECT map(list(oid), list(description)) FROM postgres_catalog.known_tables)[object_oid::BIGINT];

CREATE VIEW key_definitions AS
SELECT oid, list(quote_ident(column_name) ORDER BY number) AS names, array_to_string(names, ', ') AS column_list,
    format('CREATE UNIQUE INDEX {} ON {} USING btree', quote_ident(name),
        pg_shown_name(schema_name, table_name, is_visible)) AS command
FROM known_keys, unnest(key_names) WITH ORDINALITY AS parts(column_name, number) GROUP BY oid, command;

CREATE MACRO main.pg_get_constraintdef(key_oid, is_pretty := NULL) AS (
    SELECT map(list(oid), list('PRIMARY KEY (' || column_list || ')')) FROM postgres_catalog.key_definitions
)[key_oid::BIGINT];

-- Column number 0 asks for the whole definition.
CREATE MACRO main.pg_get_indexdef(key_oid, column_number := 0, is_pretty := NULL) AS (
    SELECT map(list(oid), list([command || ' (' || column_list || ')'] || names)) FROM postgres_catalog.key_definitions
)[key_oid::BIGINT][column_number + 1];

CREATE VIEW pg_indexes AS
SELECT schema_name AS schemaname, table_name AS tablename, name AS indexname, NULL::TEXT AS tablespace,
    pg_get_indexdef(oid) AS indexdef
FROM known_keys;

-- rewriting.py turns casts such as `'sales'::regclass` into calls of pg_object. A control character separates the
-- parts of a name, because the topic "shop.orders" is not the table shop.orders. Without such a table, the topic is
-- also found without its quotes.

CREATE VIEW object_spellings AS
SELECT kind, oid, schema, shown, unnest([
    oid::TEXT,
    schema || chr(31) || name,
    if(is_visible OR schema = 'public', name, NULL),
    if(schema = 'public', replace(name, '.', chr(31)), NULL),
    if(schema = 'public', replace('public.' || name, '.', chr(31)), NULL),
    if(kind = 'regtype', replace(shown, ' ', chr(31)), NULL)]) AS spelling
FROM (
    SELECT 'regclass' AS kind, oid, schema_name AS schema, name, pg_shown_name(schema_name, name, is_visible) AS shown,
        is_visible
    FROM (FROM known_tables UNION ALL BY NAME FROM known_keys)
    UNION ALL SELECT 'regclass', 1259, 'pg_catalog', 'pg_class', 'pg_class', true
    UNION ALL SELECT 'regtype', oid, 'pg_catalog', name, sql_name, true FROM known_types
    UNION ALL SELECT 'regnamespace', oid, NULL, nspname, nspname, true FROM pg_namespace
    UNION ALL SELECT 'regrole', oid, NULL, rolname, rolname, true FROM pg_roles
);

CREATE MACRO main.pg_object(object_kind, reference) AS (
    SELECT map(list(spelling), list({'oid': oid, 'name': shown}))
    FROM (
        SELECT DISTINCT ON (spelling) * FROM postgres_catalog.object_spellings
        WHERE kind = object_kind AND spelling IS NOT NULL ORDER BY schema = 'public'
    )
)[list_aggregate(parse_ident(reference::TEXT), 'string_agg', chr(31))];

CREATE MACRO main.pg_object_names(object_kind, items) AS if(items IS NULL, NULL, ARRAY(
    SELECT pg_object(object_kind, pg_item).name
    FROM unnest(items) WITH ORDINALITY AS pg_items(pg_item, pg_position) ORDER BY pg_position));

CREATE MACRO main.to_regclass(reference) AS pg_object('regclass', reference).oid;
CREATE MACRO main.to_regtype(reference) AS pg_object('regtype', reference).oid;
