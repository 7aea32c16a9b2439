SELECT 7 / 2, -7 / 2, 7 % -2, 7 / 2.0, 1 / 3.0, 10 / 3.0, 1000000 / 7.0, (10 / 4.0)::text, 2 ^ 10, -2 ^ 2
SELECT sqrt(2.0), sqrt(20000.0), ln(2.0), exp(1.0), log(2.0), log(2, 8), power(1.1, 10), power(2, 0.5)
SELECT 1 / 0
SELECT 1.0::float8 / 0
SELECT 2147483647 + 1
SELECT 32767::int2 + 1::int2
SELECT '1.5'::int
SELECT 1000::numeric(4, 2)
SELECT 100::int2 * 10000, -2147483648, 9223372036854775808, 1e3, 1.50, 0.5::numeric(2, 2)::text
SELECT 0.1::real = 0.1, 0.1::real IN (0.1, 0.2), 0.1::real + 1, 1::real / 3::real, 1.1::real::numeric
SELECT 0.1::real IS DISTINCT FROM 0.1, 1e15::float8::text, 1e-5::float8::text, 1234567::real::text, 'inf'::float8::text
SELECT round(2.5), round(2.5::float8), round(1.005, 2), 1.005::float8::numeric(9, 2), round(9.999, 2), round(1, 3)::text
SELECT round(price, priority), round(price, -2), trunc(price, -1) FROM orders
SELECT floor(price / 3), floor(price / -0.7), div(price / 7, 0.3), price / 100, (price / 3) * (rate / 7) > 1 FROM orders
SELECT 'abcdef'::varchar(3), 'a'::name, 1::float(10), 'on'::bool, '\x01ff'::bytea, '\x01ff'::bytea::text
SELECT encode(repeat('a', 120)::bytea, 'base64'), decode('YQ==', 'base64'), convert_from('\x61', 'UTF8')
SELECT E'a\n\x41\u00e9\\', $$a'b$$, 'a\b', '{0}' || upper('{1}'), 'it''s'
SELECT date '2024-01-01'::text, '20240105'::date, '2024/1/5'::date, '2024-01-01 23:00-05'::date
SELECT '2024-07-01 10:00 CET'::timestamptz, '2024-07-01 10:00 Asia/Tokyo'::timestamptz, '2024-07-01 10:00+02'::timestamp
SELECT '2024-01-01 10:00:00.1234567'::timestamp, '2024-01-01 +01'::date, 'epoch'::timestamptz, 'infinity'::date::timestamptz
SELECT 'today'::date = current_date, localtimestamp = now()::timestamp, current_timestamp(0) IS NULL
SELECT created::text::date, created::text::timestamp, shipped::text::timestamptz FROM orders
SELECT created AT TIME ZONE INTERVAL '-8 hours', due AT TIME ZONE 'UTC', shipped AT TIME ZONE 'UTC+2' FROM orders
SELECT date_trunc('hour', 'infinity'::timestamptz), date_trunc('day', 'infinity'::timestamptz)
SELECT extract(timezone FROM created), extract(millennium FROM created), extract(epoch FROM shipped::time) FROM orders
SELECT interval '3' day, interval '1.5 years', interval '1 day ago', interval '90', interval '-1.5 months', '1w 2d'::interval
SELECT extract(epoch FROM interval '14 months'), interval '1 month' = interval '30 days', interval '-1 day 25 hours' > '0'
SELECT make_interval(1, 2, secs => 1.5), created - '2024-01-01', created + '1 day' FROM orders
SELECT (due, shipped::date) OVERLAPS (created::date, interval '40 days') FROM orders
SELECT generate_series(timestamp '2024-01-31', '2024-05-01', '1 month')
SELECT generate_series(timestamptz '2024-03-29 02:30', '2024-04-02', '1 day')
SELECT generate_series(timestamptz '2024-10-27 00:00', '2024-10-27 05:00', '1 hour')
SELECT generate_series(timestamptz '2024-10-26 02:30', '2024-10-29', '1 day')
SELECT generate_series(1, 3), generate_series(1, 2) * 2, generate_series(0, 1, 0.3)
SELECT d, d.d::date FROM generate_series(date '2024-01-01', date '2024-01-03', '1 day') d
SELECT * FROM unnest(ARRAY[1, 2], ARRAY['a']) WITH ORDINALITY
SELECT id, t FROM orders LEFT JOIN LATERAL unnest(tags) t ON true
SELECT unnest(tags) AS tag, count(*) FROM orders GROUP BY 1
SELECT * FROM upper('a'), regexp_matches('a1b2', '(\w)(\d)', 'g')
SELECT regexp_match('a', '(a)(b)?'), regexp_matches('aa', '^a', 'g'), regexp_count('aaa', '^a'), substring('a1' FROM '\d')
SELECT regexp_replace('ab', '(a)', '\1\2\&\\\q'), substring('<a><b>' FROM '<(.*?)>'), regexp_split_to_array('aab', '^a')
SELECT regexp_replace(' a ', '\s+$', '', 'g'), substring('x 1.5' FROM '\d+(?:\.\d+)?'), substring('a car' FROM 'cat|car')
SELECT note ~ status, note LIKE '%' || status, note LIKE ANY (ARRAY['a%', '%b']), note NOT ILIKE ALL (tags) FROM orders
SELECT 'a\b' LIKE 'a\b' ESCAPE '', 'a%' LIKE 'a#%' ESCAPE '#', 'ab' NOT SIMILAR TO 'a|b', 'a' !~~ 'b', 'ž' LIKE '\ž'
SELECT (1, NULL) = (1, NULL), (1, NULL) < (2, 1), (1, NULL) IS NULL, (1, NULL) IS NOT NULL, (1, 2) IN ((1, NULL), (3, 4))
SELECT id, (customer_id, quantity) IN (SELECT priority, customer_id FROM orders) FROM orders
SELECT id, (customer_id, quantity) NOT IN (SELECT 1, NULL::int) FROM orders
SELECT 1 = ANY ('{}'), NULL::int <> ALL ('{}'), 1 = ANY (NULL::int[]), 1.5 = ANY ('{1.5,NULL}'), 'gift' = ANY (ARRAY['a'])
SELECT id FROM orders WHERE price = '19.901' OR price IN ('0.504', '100')
SELECT nullif(1, 2.5), nullif(1::int2, 2), nullif('a'::varchar, 'b'), coalesce(NULL, NULL), coalesce(1.5, '2.255')
SELECT -id AS id FROM orders ORDER BY id + 0
SELECT -id AS id, id AS "ID" FROM orders ORDER BY id
SELECT quantity / 5 AS quantity, count(*) FROM orders GROUP BY quantity
SELECT quantity / 5 AS bucket, count(*) FROM orders GROUP BY ROLLUP (bucket)
SELECT floor(price / 3), (price / 3)::text FROM orders GROUP BY price
SELECT upper(note), date_trunc('hour', created + interval '1 month') FROM orders GROUP BY upper(note), created + interval '1 month'
SELECT 'all', 1, count(*) FROM orders GROUP BY 1, 2
SELECT t."A", t.a FROM (SELECT 1 AS "A", 2 AS a) t
SELECT * FROM (SELECT 1, 2, NULL) t
SELECT (SELECT max(id) FROM orders), (SELECT 1)::text, true, CASE WHEN true THEN 1 END, (count(*)), ARRAY[1]::text[]
SELECT * FROM customers NATURAL JOIN (SELECT 1::bigint AS id, 2 AS n) t
SELECT * FROM (customers a RIGHT JOIN (VALUES (1), (99)) b (id) USING (id)) LEFT JOIN customers c ON c.id = a.id + 1
SELECT count(*) FROM customers a, customers b RIGHT JOIN orders o ON o.customer_id = b.id
SELECT (SELECT count(*) FROM orders, (SELECT id AS n) s WHERE n = 1) FROM customers
SELECT public.orders.id, (SELECT max(orders.id) FROM orders) FROM public.orders
WITH orders AS (SELECT id / 2 AS id FROM orders) SELECT * FROM orders
WITH RECURSIVE t (n) AS (VALUES (1.0) UNION SELECT n + 1 FROM t WHERE n < 15) SELECT * FROM t
WITH t AS (SELECT 1 AS n) (SELECT n FROM t LIMIT 1) UNION ALL SELECT '2' UNION ALL SELECT NULL ORDER BY n DESC
SELECT 1 UNION SELECT 2 INTERSECT SELECT 3
VALUES (1, 'a'), (2.5, NULL) ORDER BY 1 DESC
TABLE customers
(SELECT id FROM orders) ORDER BY id LIMIT ALL OFFSET 1
SELECT ARRAY(SELECT quantity FROM orders ORDER BY quantity DESC), ARRAY(SELECT id FROM orders WHERE false)
SELECT ARRAY(SELECT o.id FROM orders o WHERE customer_id = c.id ORDER BY price DESC, id) FROM customers c
SELECT DISTINCT ON (status) status, id FROM orders ORDER BY status, price DESC, id
SELECT sum(id) OVER (w ROWS BETWEEN 1 PRECEDING AND 1 FOLLOWING EXCLUDE CURRENT ROW) FROM orders WINDOW w AS (ORDER BY id)
SELECT id, count(*) OVER (ORDER BY created RANGE '1 day' PRECEDING), lag(id, -1) OVER (ORDER BY id) FROM orders
SELECT status, 100.0 * count(*) / sum(count(*)) OVER (), avg(DISTINCT quantity) FROM orders GROUP BY 1
SELECT percentile_cont(ARRAY[0.1, 0.5]) WITHIN GROUP (ORDER BY price), percentile_cont(0.3) WITHIN GROUP (ORDER BY shipped - due) FROM orders
SELECT stddev(price), var_pop(cents / 1000), round(stddev(weight::numeric), 5), corr(id, 1), regr_slope(id, 1) FROM orders
SELECT string_agg(DISTINCT status, ',' ORDER BY status DESC), string_agg(status, NULL ORDER BY id) FROM orders
SELECT format('%2$s %1$s %%', 'a', true), concat(1.50, NULL, false), pg_typeof(1 / 2.0)::text
SELECT bool_and(round(random() * 9) BETWEEN 0 AND 9) FROM orders
SELECT 1 AS year, 2 AS name, 3 AS "time" FROM orders WHERE status IN ('new') AND NOT paid IS TRUE
SELECT name 'a', text 'b', int4 '1', double precision '1.5', pg_catalog.lower('A'), 'a' OPERATOR(pg_catalog.~) 'a'
SELECT date, name, time FROM (SELECT 1 date, 'a' AS name, 2 AS time) t WHERE date = '1' AND name LIKE 'a'
SELECT 1 FROM orders HAVING true
SELECT (SELECT sum(o.id)) FROM orders o
SELECT note !~ ANY (ARRAY['a', 'b']), NOT note ~ ANY (ARRAY['a', 'b']), note ~~* 'A%', note !~* 'A' AND paid FROM orders
SELECT generate_series(timestamptz '2024-04-02 02:30', '2024-03-28', '-1 day')
SELECT generate_series(timestamptz '2024-10-29 02:30', '2024-10-27 02:30', '-1 day')
SELECT generate_series(timestamptz '2024-01-31 02:30', '2025-01-01', '1 month')
SELECT generate_series(timestamptz '2023-12-31 02:30', '2025-01-01', '3 months')
SELECT d::date FROM generate_series((SELECT max(due) - 2 FROM orders), (SELECT max(due) FROM orders), '1 day') d
SELECT id, count(*) OVER (ORDER BY created RANGE BETWEEN INTERVAL '1 day' PRECEDING AND INTERVAL '1 month' FOLLOWING) FROM orders
SELECT floor(-7.5 / 2), floor(7.5 / -2), div(-7.5, 2), floor('1.26'::numeric(3, 1) / 1.3), floor(2147483646 / 2147483647::numeric)
SELECT round(price / (SELECT sum(price) FROM orders) * 100, 1), upper((SELECT max(note) FROM orders)) FROM orders
SELECT id, lag(price, 1, 0.125) OVER (ORDER BY id), count(*) OVER (ORDER BY price RANGE 0.555 PRECEDING) FROM orders
SELECT 'abc' ~ 'a{,2}', 'a{' ~ 'a{', 'a]' ~ '[]a]+', 'a-' ~ '[a\-z]', E'a\n' ~ 'a$', 'K' ~* 'k'
SELECT interval '1 mon -1 hour' < interval '30 days', interval '-1 day 25 hours' = interval '1 hour', interval '1 day -25 hours' < '0'
SELECT x FROM (VALUES (interval '1 mon'), ('31 days'), ('29 days 48:01'), ('1 mon -2 days'), ('-1 hour')) t (x) ORDER BY x
SELECT count(DISTINCT x) FROM (VALUES (interval '1 day'), ('24 hours')) t (x)
SELECT '1_0'::float8
SELECT extract(dow FROM date 'infinity'), greatest(1, NULL), lpad('ž', 3, 'é'), translate('aa', 'aa', 'xy')
SELECT a.id FROM (VALUES (1)) a(id), (VALUES (2)) b(id) GROUP BY a.id, ROLLUP (b.id)
SELECT count(*), count(j) FROM (SELECT DISTINCT n, j FROM (VALUES (1, '{"a":1,"b":10}'::jsonb), (1, '{"b":10.0,"a":1}'), (1, '{"a":"1","b":10}'), (1, '{"a":1,"b":1}'), (2, 'null'), (2, NULL)) t(n, j) ORDER BY n) d
SELECT count(DISTINCT j), count(DISTINCT j -> 'b') FROM (VALUES (1, '{"a":1,"b":10}'::jsonb), (1, '{"b":10.0,"a":1}'), (1, '{"a":"1","b":10}'), (1, '{"a":1,"b":1}'), (2, 'null'), (2, NULL)) t(n, j)
SELECT DISTINCT jsonb_array_elements('[1, 2, 1]')
SELECT DISTINCT jsonb_agg(n % 2) FROM generate_series(1, 4) n GROUP BY n
SELECT c.id, count(o.*), count(o), count(DISTINCT o) FROM customers c LEFT JOIN orders o ON o.customer_id = c.id GROUP BY 1
SELECT o.id, row_to_json(c)::text, to_jsonb(c.*), c IS NULL, c IS NOT NULL, (c).name FROM customers c RIGHT JOIN orders o ON o.customer_id = c.id
SELECT o.status, json_agg(c ORDER BY o.id)::text, jsonb_agg(c ORDER BY o.id) FILTER (WHERE c IS NOT NULL) FROM orders o LEFT JOIN customers c ON o.customer_id = c.id GROUP BY 1
SELECT to_json(a), to_json(b), a IS NULL, a = b, a <> b, a IS DISTINCT FROM b, a IS DISTINCT FROM NULL FROM (VALUES (NULL::int), (1)) a (n) FULL JOIN (VALUES (NULL::int), (1)) b (n) USING (n)
SELECT c.id, json_build_object('last', o) FROM customers c LEFT JOIN LATERAL (SELECT id, price FROM orders WHERE customer_id = c.id ORDER BY id LIMIT 1) o ON true
WITH s AS (SELECT NULL::int AS n) SELECT count(s.*), count(customers), count(*) FROM orders o LEFT JOIN (s CROSS JOIN customers) ON customers.id = o.id
SELECT a.id, a = b, a <> b FROM customers a JOIN customers b USING (id)
SELECT details, details ->> 'channel', count(details), jsonb_agg(details -> 'count') FROM orders GROUP BY details HAVING details <> '{}' ORDER BY 1 DESC
SELECT details -> 'address' AS a, grouping(details -> 'address'), count(*) FROM orders GROUP BY ROLLUP (a) ORDER BY a, 2
SELECT details, details ->> 'channel', details -> 'count', count(*) FROM orders GROUP BY CUBE (details, details ->> 'channel', details -> 'count')
SELECT *, rank() OVER (ORDER BY j), (SELECT count(*) FROM orders WHERE details = t.j) FROM (SELECT details AS j FROM orders) t GROUP BY 1
SELECT j, count(*), array_agg(j::text ORDER BY j::text) FROM (VALUES ('{"a":1,"b":10}'::jsonb), ('{"b":10.0,"a":1}'), ('1'), ('"1"'), ('null'), (NULL)) t (j) GROUP BY j
SELECT n, count(*) OVER (PARTITION BY j), count(*) OVER (PARTITION BY ARRAY[j]) FROM (VALUES (1, '[1]'::jsonb), (2, '[1.0]'), (3, '[]'), (4, NULL)) t (n, j)
SELECT j FROM jsonb_array_elements('[[], null, "", "a", "ab", "ž", -10, -1.25, -1.2, -0.01, 0, 0.01, 1.2, 1.25, 10, true, false, [2], [[]], [1, 1], {}, {"b": 1}, {"aa": 0}, {"b": 1, "aa": 0}]') j ORDER BY j
SELECT jsonb_agg(DISTINCT j), array_agg(DISTINCT j ORDER BY j DESC), mode() WITHIN GROUP (ORDER BY j) FROM jsonb_array_elements('[2, 1, 2.0, null, "a"]') j
SELECT details -> 'count', 1 FROM orders UNION SELECT '2.0', 1 ORDER BY 1 LIMIT 4
SELECT details -> 'count' FROM orders INTERSECT VALUES ('2.0'::jsonb), ('2'), ('5'), (NULL)
SELECT details -> 'count' FROM orders INTERSECT ALL VALUES ('2.0'::jsonb), ('2'), ('5'), (NULL)
SELECT details -> 'count' FROM orders EXCEPT VALUES ('2.0'::jsonb), ('5')
SELECT details -> 'count' FROM orders EXCEPT ALL VALUES ('2.0'::jsonb), ('5'), (NULL)
SELECT id, details -> 'count' IN (SELECT '2.0'::jsonb), details IS DISTINCT FROM '{ }', greatest(details, '{}') FROM orders
SELECT coalesce(price, 0)::text, '$' || coalesce(price, rate, '1.5'), concat(nullif(coalesce(price, 0), 100)), to_json(coalesce(price, 0))::text FROM orders
SELECT CASE WHEN paid THEN price WHEN NOT paid THEN coalesce(rate, 1) END::text, greatest(price, 100, rate)::text, least(0, price)::varchar FROM orders
SELECT (coalesce(price, 0) * -2)::text, (coalesce(price, 0) + 1)::text, (coalesce(rate, 5) % 2)::text, coalesce(price / nullif(quantity, 0), 0)::text FROM orders
SELECT status, coalesce(sum(price) FILTER (WHERE paid), 0)::text, coalesce(avg(price), 0)::text FROM orders GROUP BY 1
SELECT coalesce(price, 7)::text, (coalesce(price, 7) * 2)::text, sum(coalesce(price, 7)) FROM orders GROUP BY ROLLUP (coalesce(price, 7))
SELECT (price / 3)::text, floor(price / 3), to_json(price / 3) FROM orders GROUP BY price / 3
WITH RECURSIVE t (n, i) AS (SELECT 100::numeric, 1 UNION ALL SELECT n * 1.05, i + 1 FROM t WHERE i < 9) SELECT * FROM t
WITH RECURSIVE t (n, i) AS (SELECT 0::numeric, 1 UNION ALL SELECT n + coalesce(price, 0), i + 1 FROM t JOIN orders ON id = i) SELECT * FROM t
WITH RECURSIVE t (n) AS (SELECT 100.0 UNION SELECT round(n / 3, 2) FROM t WHERE n > 1) SELECT * FROM t
SELECT note::varchar, note::varchar(3), tags::varchar[], CAST(id AS character varying), NULL::varchar, coalesce(note::varchar, 'a') FROM orders
SELECT row_to_json(ROW(c.*))::text, to_json((c.*, 1))::text, to_json(ROW(c, 1))::text FROM customers c
SELECT to_json(x)::text, x IS NULL, x IS NOT NULL, (x).price::text, to_jsonb(r) FROM (SELECT o AS x FROM customers c LEFT JOIN orders o ON o.customer_id = c.id) r
SELECT array_to_json(array_agg(o ORDER BY id))::text, jsonb_build_array(array_agg(o ORDER BY id)) FROM orders o
SELECT to_json(CASE WHEN paid THEN o END)::text, to_json(lag(o) OVER (ORDER BY id))::text, to_json((SELECT p FROM orders p WHERE p.id = o.id + 1))::text FROM orders o
SELECT row_to_json(c)::text, count(*) FROM orders o LEFT JOIN customers c ON c.id = o.customer_id GROUP BY c
SELECT jsonb_agg(coalesce(price, 0) ORDER BY id)::text FROM orders
SELECT to_json(a[1])::text, to_json(a[1:2])::text, to_json(x)::text, to_json(unnest(a))::text FROM (SELECT array_agg(o ORDER BY id) a FROM orders o WHERE id < 4) t, unnest(a) x
SELECT abs(coalesce(price, 0))::text, (-coalesce(price, 0))::text, sum(coalesce(price, 1)) OVER (ORDER BY id ROWS 1 PRECEDING)::text FROM orders
SELECT quantity, sum(CASE WHEN paid THEN price ELSE 0 END)::text, avg(coalesce(rate, 0))::text FROM orders GROUP BY 1
SELECT JSON_OBJECT((('a')::text) VALUE id, 'b' VALUE price + 1 RETURNING JSONB), JSON_OBJECT('a' VALUE paid)::text, JSON_OBJECT(RETURNING JSONB) FROM orders
SELECT substring(u FROM 'https?://(?:www\.)?([^/]+)'), regexp_match(u, '//(www\.)?([^/]*)'), regexp_replace(u, '(?:www\.)?([^/]+)', '<\1>', 'g') FROM unnest(ARRAY['http://www.a.b/c', 'https://www./', 'http://www.www.a', 'http://wwwa', 'http:///http://a', '']) u
SELECT pg_size_pretty(n), pg_size_pretty(-n * 1.0) FROM unnest(ARRAY[0, 10239, 10240, 10752, 10485247, 10485248, 10736893951, 10736893952, 9223372036854775807]) n
SELECT n, width_bucket(n, ARRAY[0, 30, 30, 60]), width_bucket(n, '{}'), width_bucket(n, NULL::int[]), width_bucket(n, '{29.5}'::numeric[]) FROM (VALUES (-1), (0), (29), (30), (99), (NULL)) t (n) ORDER BY n
SELECT width_bucket(date '2026-05-04', ARRAY[date '2026-01-01', '2026-06-01']), width_bucket('NaN'::float8, ARRAY[1, 2]), width_bucket(interval '45 days', ARRAY[interval '1 mon', '40 days', '2 mon']), width_bucket((SELECT 1), ARRAY[1])
SELECT width_bucket(price, ARRAY[5, 20, 20, 50]), width_bucket(max(quantity), '{1,3}'), count(*) FROM orders GROUP BY 1 ORDER BY 1
