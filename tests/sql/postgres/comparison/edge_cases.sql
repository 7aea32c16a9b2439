-- Cases that the generator reaches rarely or never.
-- Each must give PostgreSQL's result, or fail in both databases.

SELECT to_char(created, ''), to_char(shipped, '"a\"b" \"YYYY\" it''s 100% {0}'), to_char(due, 'TMMonth FM-') FROM orders;
SELECT to_char(TIMESTAMP 'infinity', 'YYYY'), to_char(DATE '0099-01-01', 'YYYY FMYYYY CC');
SELECT to_char(shipped::time, 'HH12:MI am') FROM orders;
SELECT to_char((SELECT max(due) FROM orders), 'Dy'), to_char(max(created), 'TZ tz OF') FROM orders;
SELECT to_char(2.675::float8, '9.99'), to_char(2.675, '9.99'), to_char(-0.001::float8, '0.9'), to_char(1.5::real, '9.9');
SELECT to_timestamp('2024-03-05T10:00:00.5 -03:30', 'YYYY-MM-DD"T"HH24:MI:SS.MS TZH:TZM');
SELECT to_date('2025-01', 'IYYY-IW'), to_date('Tue, 5 MARCH 69', 'Dy, DD Month YY'), to_date('2024-3-5 9:00', 'YYYY-MM-DD');
SELECT to_timestamp('2024-03-05 13:00', 'YYYY-MM-DD HH:MI');

SELECT d::jsonb ->> 'a', d::json ->> 'a', (d::json -> 'a')::text, d::jsonb::text, d::json::text FROM (VALUES
    ('{"a":1,"a":"last"}'), ('{"a":1,"\u0061":2}'), ('{"a":1.50}'), ('{"a":1e2}'), ('{"a":-0}'), ('["a"]'),
    ('{"a":123456789012345678901234567890}'), (' {"a" : {"zz":1,  "ž":[ ], "b":"\u00e9\/"}} '), ('{"A":1}')) t (d);
SELECT '{"a":1,"a":2}'::json ->> 'a', '{"a":1,"\u0061":2}'::json ->> 'a', '{"a":-0}'::json ->> 'a', '{"a":1.50}'::json ->> 'a';
SELECT '{"a":123456789012345678901234567890}'::jsonb ->> 'a', '1'::json -> 0, '1'::jsonb -> 0, '[1]'::jsonb #> '{NULL}';
SELECT '[1,]'::jsonb;
SELECT 'NaN'::json;
SELECT '"\u0000"'::jsonb;
SELECT note::jsonb FROM orders;
SELECT '2.5'::jsonb::int, 'true'::jsonb::bool, '1.25'::jsonb::float8;
SELECT '"1"'::jsonb::int;
SELECT key, value::text FROM json_each('{"b": [1,2], "a":null, "b":1}');
SELECT id, e.* FROM orders, jsonb_each(details) e;
SELECT json_array_elements_text('[1.0, "a", null, {"b" :1}]'), json_typeof(' 1'), json_array_length('[[1, 2]]');
WITH t (d) AS (VALUES ('[]'), ('null'), ('1'), ('1.0'), ('true'), ('"a"'), ('["a"]'), ('[1, [2]]'), ('[[]]'), ('{}'),
    ('{"b":1,"aa":2}'), ('{"c":1,"a":[2]}'), ('{"a":2}'))
SELECT a.d, b.d, a.d::jsonb < b.d::jsonb, a.d::jsonb @> b.d::jsonb, a.d::jsonb || b.d::jsonb FROM t a, t b;
SELECT jsonb_set(details, '{address,zip}', '1'), jsonb_set(details, '{items,-9}', '1'), jsonb_set(details, '{x}', '1', false),
    jsonb_set(details, '{items,9}', '1'), details #- '{items,0,n}', details - ARRAY['count', NULL], details['items'][0],
    details ?& ARRAY['count', NULL] FROM orders;
SELECT details #- '{items,a}' FROM orders;
SELECT row_to_json(o)::text, to_jsonb(o)::text FROM orders o;
SELECT json_agg(c ORDER BY id)::text, json_object_agg(id, name ORDER BY id)::text FROM customers c;
SELECT json_agg(tags ORDER BY id)::text, json_agg(DISTINCT quantity)::text, jsonb_agg(DISTINCT due ORDER BY due DESC) FROM orders;
SELECT id, jsonb_agg(price) OVER (ORDER BY id ROWS 1 PRECEDING) FROM orders;
SELECT json_build_object('avg', round(avg(price), 2), 'half', sum(price) / 2, 'top', coalesce(max(price), 0)) FROM orders;
SELECT json_build_object(1, NULL, true, 'x', 'n', 'NaN'::float8)::text, json_build_array()::text, to_json(chr(31))::text;
SELECT json_object_agg(status, id) FROM orders;
SELECT x.sku, sum(x.n) FROM orders, jsonb_to_recordset(details::jsonb -> 'items') AS x(sku text, n int) GROUP BY 1;
SELECT id, x.* FROM orders LEFT JOIN LATERAL json_to_recordset(details::json -> 'items') x(n numeric(4, 1), "N" int) ON n > 1;
SELECT id, x.* FROM orders, jsonb_to_record(details::jsonb) AS x(channel jsonb, gift bool, address text, discount float8);
SELECT a::text, b, c FROM json_to_record('{"a": [1,  2], "b": "x", "b": "2024-01-02", "c": 1.50}') AS x(a json, b date, c text);
SELECT * FROM jsonb_to_record('{"a": 1e2}') AS (a text);
SELECT * FROM jsonb_to_recordset('[{"a": 1.5}]') AS x(a int);
SELECT * FROM jsonb_to_recordset('[{"a": 1}, 2]') AS x(a int);
SELECT ARRAY(SELECT jsonb_array_elements_text(to_jsonb(tags))) FROM orders;
SELECT jsonb_object_agg(status, id ORDER BY id) FILTER (WHERE status IS NOT NULL) FROM orders;
SELECT json_build_object('n', (SELECT count(*) FROM orders), 'ids', (SELECT json_agg(id ORDER BY id) FROM customers));

SELECT ' { a b , "c,\"d" ,null,"NULL",e\ ,""} '::text[], '{1.5,20}'::numeric[], '{}'::date[], '{t,no}'::bool[]::text;
SELECT '{a,}'::text[];
SELECT '{1.5}'::int[];
SELECT tags::text::text[], sizes::text::int8[], array_to_string(tags, status), string_to_array(note, ',', '') FROM orders;
SELECT id, generate_subscripts(tags, 1), array_ndims(tags), array_length(tags, 2), 0 || sizes FROM orders;
SELECT array_agg(DISTINCT quantity), array_agg(details ORDER BY id) FROM orders;

SELECT greatest(shipped - due, '1 month'), least(shipped - due, '1 month'), greatest(INTERVAL '24 hours', '1 day') FROM orders;
