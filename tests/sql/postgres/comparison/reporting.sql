-- Ordinary reporting queries, written for this test in the style of analysts and of tools.
-- They measure how much of PostgreSQL's SQL works, so a query stays here even if Moldau rejects it.

-- Analysts: totals and shares
SELECT * FROM orders ORDER BY id LIMIT 10;
SELECT count(*), count(DISTINCT customer_id), min(created), max(created) FROM orders;
SELECT status, sum(price * quantity) AS Revenue FROM orders GROUP BY status ORDER BY Revenue DESC, status;
SELECT status, round(avg(price), 2), avg(quantity) FROM orders GROUP BY 1;
SELECT sum(cents) / 100.0 AS euros, sum(quantity) / count(*) AS per_order FROM orders;
SELECT round(100.0 * count(*) FILTER (WHERE paid) / count(*), 1) AS paid_percent FROM orders;
SELECT sum(CASE WHEN status = 'paid' THEN 1 ELSE 0 END)::float / nullif(count(*), 0) AS conversion FROM orders;
SELECT status, round(count(*) * 100 / sum(count(*)) OVER (), 2) AS share FROM orders GROUP BY status;
SELECT coalesce(status, 'all') AS status, sum(price) FROM orders GROUP BY ROLLUP (status);
SELECT status, paid, count(*) FROM orders GROUP BY GROUPING SETS ((status), (paid), ());
SELECT customer_id FROM orders GROUP BY customer_id HAVING sum(price) > 100 AND count(*) >= 2;
SELECT percentile_cont(0.5) WITHIN GROUP (ORDER BY price) AS median FROM orders;
SELECT percentile_disc(ARRAY[0.25, 0.5, 0.75]) WITHIN GROUP (ORDER BY quantity) FROM orders;
SELECT mode() WITHIN GROUP (ORDER BY status) FROM orders;
SELECT round(stddev(price), 2), round(variance(quantity), 2) FROM orders;
SELECT round(corr(price, weight)::numeric, 3), round(regr_slope(price, weight)::numeric, 3) FROM orders;
SELECT width_bucket(price, 0, 100, 5) AS bucket, count(*), repeat('#', count(*)::int) FROM orders GROUP BY 1 ORDER BY 1;
SELECT quantity / 5 * 5 AS band, count(*) FROM orders GROUP BY band ORDER BY band;
SELECT CASE WHEN price < 10 THEN 'small' WHEN price < 100 THEN 'medium' ELSE 'large' END AS size, count(*)
FROM orders GROUP BY size;
SELECT id, (price * (1 + rate))::numeric(12, 2) AS gross, greatest(price - 5, 0), ceil(weight) FROM orders;
SELECT customer_id, bool_and(paid), avg(paid::int) FROM orders GROUP BY 1;
SELECT sum(price * quantity) / nullif(sum(quantity), 0) AS weighted_price FROM orders;
SELECT count(DISTINCT (customer_id, status)) FROM orders;

-- Analysts: joins, subqueries and windows
SELECT c.name, count(o.id), coalesce(sum(o.price), 0) AS spent
FROM customers c LEFT JOIN orders o ON o.customer_id = c.id GROUP BY c.name ORDER BY spent DESC, c.name;
SELECT c.* FROM customers c WHERE NOT EXISTS (SELECT FROM orders o WHERE o.customer_id = c.id);
SELECT id, price FROM orders WHERE price > (SELECT avg(price) FROM orders);
SELECT DISTINCT ON (customer_id) customer_id, id, created FROM orders ORDER BY customer_id, created DESC, id;
SELECT c.name, top.price FROM customers c
LEFT JOIN LATERAL (SELECT price FROM orders WHERE customer_id = c.id ORDER BY price DESC LIMIT 2) top ON true;
SELECT id FROM customers EXCEPT SELECT customer_id FROM orders WHERE paid;
SELECT 'orders' AS kind, count(*) FROM orders UNION ALL SELECT 'customers', count(*) FROM customers;
SELECT v.label, count(*) FROM orders JOIN (VALUES (1, 'high'), (2, 'normal')) v (priority, label) USING (priority)
GROUP BY 1;
SELECT id, sum(price) OVER (ORDER BY created, id) AS running_total FROM orders;
SELECT id, avg(price) OVER w, max(price) OVER w FROM orders WINDOW w AS (ORDER BY id ROWS 6 PRECEDING);
SELECT * FROM (SELECT status, id, rank() OVER (PARTITION BY status ORDER BY price DESC) FROM orders) t WHERE rank <= 3;
WITH monthly AS (SELECT date_trunc('month', created) AS month, sum(price) AS total FROM orders GROUP BY 1)
SELECT month, round((total / nullif(lag(total) OVER (ORDER BY month), 0) - 1) * 100, 1) AS growth FROM monthly;
SELECT customer_id, ntile(4) OVER (ORDER BY sum(price) DESC, customer_id) FROM orders GROUP BY customer_id;
SELECT id, created - lag(created) OVER (PARTITION BY customer_id ORDER BY created, id) AS gap FROM orders;
WITH cohorts AS (SELECT customer_id, date_trunc('month', min(created)) AS cohort FROM orders GROUP BY 1)
SELECT cohort::date, extract(year FROM age(created, cohort)) * 12 + extract(month FROM age(created, cohort)) AS period,
    count(DISTINCT customer_id) FROM orders JOIN cohorts USING (customer_id) GROUP BY 1, 2;
SELECT due, due - (dense_rank() OVER (ORDER BY due))::int AS streak FROM orders;
WITH RECURSIVE days AS (SELECT DATE '2024-03-29' AS d UNION ALL SELECT d + 1 FROM days WHERE d < '2024-04-02')
SELECT d, (SELECT count(*) FROM orders WHERE created::date = d) FROM days;
SELECT id FROM orders WHERE (customer_id, price) IN (SELECT customer_id, max(price) FROM orders GROUP BY 1);

-- Analysts: times
SELECT created::date AS day, count(*) FROM orders GROUP BY day ORDER BY day DESC;
SELECT extract(isodow FROM created) AS weekday, extract(hour FROM created) AS hour, count(*) FROM orders GROUP BY 1, 2;
SELECT date(created AT TIME ZONE 'America/New_York'), sum(price) FROM orders GROUP BY 1;
SELECT count(*) FROM orders WHERE created >= now() - interval '30 days' OR due < current_date - 7;
SELECT avg(shipped - due), max(shipped::date - due) FROM orders;
SELECT id, round(extract(epoch FROM shipped - created) / 3600, 1) AS hours FROM orders;
SELECT id, (date_trunc('month', due) + interval '1 month - 1 day')::date AS month_end FROM orders;
SELECT d::date, count(o.id) FROM generate_series('2024-03-28'::date, '2024-04-02'::date, '1 day') d
LEFT JOIN orders o ON o.created::date = d::date GROUP BY 1 ORDER BY 1;
SELECT name, date_part('year', age('2025-01-01', joined)) AS years FROM customers;
SELECT id FROM orders WHERE created::time BETWEEN '08:00' AND '17:00';
SELECT id, due + priority * interval '1 week' FROM orders;
SELECT id FROM orders WHERE (due, due + 7) OVERLAPS (DATE '2024-03-01', DATE '2024-04-01');
SELECT extract(year FROM due) || '-Q' || extract(quarter FROM due) AS quarter, count(*) FROM orders GROUP BY 1;

-- Analysts: formatting and text
SELECT to_char(created, 'YYYY-MM') AS month, sum(price) FROM orders GROUP BY 1 ORDER BY 1;
SELECT to_char(due, 'IYYY-"W"IW'), trim(to_char(due, 'Day')), to_char(due, 'FMMonth FMDDth, YYYY') FROM orders;
SELECT to_char(created AT TIME ZONE 'UTC', 'YYYY-MM-DD"T"HH24:MI:SS.MS"Z"') FROM orders;
SELECT status, to_char(sum(price), 'FM$999,999,990.00'), to_char(avg(rate) * 100, '9990D9%') FROM orders GROUP BY 1;
SELECT 'INV-' || to_char(id, 'FM00000'), to_char(quantity * interval '1 minute', 'HH24:MI') FROM orders;
SELECT count(*) FROM orders WHERE due >= to_date('01.03.2024', 'DD.MM.YYYY');
SELECT to_date(to_char(due, 'YYYYMM'), 'YYYYMM') AS month, count(*) FROM orders GROUP BY 1;
SELECT to_timestamp(cents / 1000), to_timestamp('5 Mar 2024 01:30 PM', 'DD Mon YYYY HH12:MI AM') FROM orders;
SELECT lower(split_part(email, '@', 2)) AS domain, count(*) FROM customers GROUP BY 1;
SELECT initcap(name), left(email, 2) || '***', lpad(id::text, 5, '0'), md5(email) FROM customers;
SELECT substring(email FROM '@(.*)$'), regexp_replace(name, '\s+', '-', 'g') FROM customers;
SELECT id FROM customers WHERE email ~* '^[a-z_]+@example\.(com|org)$';
SELECT (regexp_match(note, '(\d+)%'))[1]::int AS percent FROM orders;
SELECT format('%s (%s)', name, country), concat_ws(', ', name, email, joined) FROM customers;
SELECT customer_id, string_agg(DISTINCT status, ', ' ORDER BY status) FROM orders GROUP BY 1;
SELECT word, count(*) FROM orders, regexp_split_to_table(lower(note), '\s+') word GROUP BY 1;
SELECT id FROM orders WHERE note ILIKE ANY (ARRAY['%off%', '%neil%']);

-- Analysts: JSON and arrays
SELECT details->>'channel' AS channel, count(*) FROM orders GROUP BY 1;
SELECT details->'address'->>'city', details #>> '{items,0,sku}' FROM orders;
SELECT sum((details->>'discount')::numeric), sum((details->>'count')::int) FROM orders;
SELECT id FROM orders WHERE details @> '{"channel": "web"}' AND details ? 'discount';
SELECT id FROM orders WHERE coalesce((details->>'gift')::boolean, false);
SELECT item->>'sku' AS sku, sum((item->>'n')::int) FROM orders, jsonb_array_elements(details->'items') item GROUP BY 1;
SELECT key, count(value) FROM orders CROSS JOIN LATERAL jsonb_each_text(details) GROUP BY key;
SELECT DISTINCT jsonb_object_keys(details) FROM orders;
SELECT id, jsonb_array_length(details->'items') FROM orders WHERE jsonb_typeof(details->'items') = 'array';
SELECT status, json_agg(json_build_object('id', id, 'price', price, 'at', created) ORDER BY id) FROM orders GROUP BY 1;
SELECT jsonb_object_agg(status, n) FROM (SELECT status, count(*) n FROM orders WHERE status <> '' GROUP BY 1) t;
SELECT json_agg(t ORDER BY id) FROM (SELECT id, name, joined FROM customers) t;
SELECT row_to_json(c) FROM customers c;
SELECT details - 'items' || jsonb_build_object('id', id), jsonb_pretty(details) FROM orders;
SELECT id, jsonb_path_query_first(details, '$.items[*] ? (@.n > 1).sku') FROM orders;
SELECT tag, count(*) FROM orders, unnest(tags) AS tag GROUP BY tag ORDER BY 2 DESC, 1;
SELECT id, tags[1], cardinality(tags), array_to_string(tags, ', ') FROM orders WHERE 'gift' = ANY (tags);
SELECT id FROM orders WHERE tags && ARRAY['sale', 'a'] OR array_length(sizes, 1) > 2;
SELECT customer_id, array_agg(DISTINCT status), (array_agg(id ORDER BY created DESC, id))[1] FROM orders GROUP BY 1;
SELECT name, ARRAY(SELECT id FROM orders WHERE customer_id = c.id ORDER BY id) FROM customers c;
SELECT id, unnest(string_to_array(note, ',')) AS part FROM orders;

-- Grafana
SELECT floor(extract(epoch from created)/300)*300 AS "time", avg(weight) AS "weight" FROM orders
WHERE created BETWEEN '2024-03-01T00:00:00Z' AND '2024-11-30T10:15:00.123Z' GROUP BY 1 ORDER BY 1;
SELECT created AS "time", status AS metric, price FROM orders WHERE status IN ('new','paid') ORDER BY 1, 2, 3;
SELECT extract(epoch from shipped) as "time", quantity FROM orders WHERE shipped >= '2024-03-31T01:00:00Z';
SELECT floor((cents)/60)*60 AS "time", count(*) FROM orders WHERE cents >= 0 AND cents <= 1735689600 GROUP BY 1;
SELECT name AS __text, id AS __value FROM customers WHERE name LIKE '%';
SELECT date_bin('1h', created, '2024-01-01T00:00:00Z') AS time, sum(quantity) FROM orders GROUP BY 1 ORDER BY 1;
SELECT date_trunc('day', created) AS time, percentile_cont(0.95) WITHIN GROUP (ORDER BY weight) AS p95
FROM orders GROUP BY time ORDER BY time;
SELECT created AS time, (weight - lag(weight) OVER (ORDER BY created, id))
    / nullif(extract(epoch from created - lag(created) OVER (ORDER BY created, id)), 0) AS rate FROM orders;
SELECT count(*) AS value FROM orders WHERE created > to_timestamp(1711843200000 / 1000) AND status ~ '^(new|paid)$';
SELECT (extract(epoch FROM max(created)) * 1000)::bigint AS last_seen FROM orders WHERE 'All' = 'All' OR status = 'All';

-- Metabase
SELECT "public"."orders"."id" AS "id", SUBSTRING("public"."orders"."note", 1, 1234) AS "substring1"
FROM "public"."orders" LIMIT 10000;
SELECT CAST("public"."orders"."created" AS date) AS "created", COUNT(*) AS "count" FROM "public"."orders"
GROUP BY CAST("public"."orders"."created" AS date) ORDER BY CAST("public"."orders"."created" AS date) ASC;
SELECT (DATE_TRUNC('week', ("orders"."created" + INTERVAL '1 day')) + INTERVAL '-1 day') AS "created", SUM("price") AS "sum"
FROM "public"."orders" GROUP BY (DATE_TRUNC('week', ("orders"."created" + INTERVAL '1 day')) + INTERVAL '-1 day');
SELECT COALESCE(NULLIF((CAST(extract(isodow from "due") AS integer) + 1) % 7, 0), 7) AS "due" FROM "public"."orders";
SELECT FLOOR(("price" + 25.0) / 12.5) * 12.5 - 25.0 AS "price", COUNT(*) AS "count" FROM "public"."orders"
GROUP BY FLOOR(("price" + 25.0) / 12.5) * 12.5 - 25.0;
SELECT "Customers"."country" AS "Customers__country", count(distinct "public"."orders"."status") AS "count"
FROM "public"."orders" LEFT JOIN "public"."customers" AS "Customers" ON "public"."orders"."customer_id" = "Customers"."id"
GROUP BY "Customers"."country" ORDER BY "count" DESC, "Customers"."country" ASC;
SELECT "source"."unit" AS "unit" FROM (SELECT CAST("price" AS float) / NULLIF(CAST("quantity" AS float), 0.0) AS "unit"
FROM "public"."orders") AS "source" WHERE "source"."unit" > 1;
SELECT SUM(CASE WHEN "paid" = TRUE THEN 1 ELSE 0.0 END) / COUNT(*) AS "share" FROM "public"."orders";
SELECT COUNT(*) AS "count" FROM "public"."orders"
WHERE "created" < DATE_TRUNC('month', (NOW() + INTERVAL '-3 month')) AND (LOWER("note") LIKE '%a%' OR "note" IS NULL);
SELECT ("details"#>> array['address', 'city']::text[])::text AS "details → address → city" FROM "public"."orders";
SELECT TIMEZONE('Asia/Tokyo', TIMEZONE('UTC', "shipped")) AS "local" FROM "public"."orders"
WHERE "created" >= timestamp with time zone '2024-03-01 00:00:00.000+01:00';
SELECT "due", SUM(COUNT(*)) OVER (ORDER BY "due" ASC ROWS UNBOUNDED PRECEDING) AS "count" FROM "orders" GROUP BY "due";

-- Superset
SELECT DATE_TRUNC('day', shipped) AS shipped, sum(price) AS "SUM(price)" FROM public.orders
WHERE shipped >= TO_TIMESTAMP('2024-03-01 00:00:00.000000', 'YYYY-MM-DD HH24:MI:SS.US')
GROUP BY DATE_TRUNC('day', shipped) ORDER BY "SUM(price)" DESC, 1 LIMIT 10000;
SELECT DATE_TRUNC('quarter', due) AS due, COUNT(*) AS count FROM public.orders
WHERE due < TO_DATE('2025-01-01', 'YYYY-MM-DD') GROUP BY DATE_TRUNC('quarter', due);
SELECT DATE_TRUNC('hour', created) + INTERVAL '15 minutes' * FLOOR(EXTRACT(MINUTE FROM created) / 15) AS __timestamp,
    AVG(quantity) AS "AVG(quantity)" FROM public.orders GROUP BY 1;
SELECT (timestamp 'epoch' + cents * interval '1 second') AS cents FROM public.orders;
SELECT status AS status, max(weight) AS "MAX(weight)" FROM public.orders JOIN (SELECT status AS status__, count(*) AS mme_inner__
FROM public.orders GROUP BY status ORDER BY mme_inner__ DESC, 1 LIMIT 2) AS series_limit ON status = status__ GROUP BY status;
SELECT DISTINCT country AS column_values FROM (SELECT * FROM customers) AS virtual_table LIMIT 1000;
SELECT COUNT(*) AS rowcount FROM (SELECT id AS id FROM public.orders
WHERE (status NOT IN ('new') OR status IS NULL) AND paid IS true AND note ILIKE '%A%') AS rowcount_qry;

-- Django, SQLAlchemy and other ORMs
SELECT COUNT(*) AS "__count" FROM "customers" WHERE "customers"."name"::text LIKE '%n\_l%';
SELECT 1 AS "a" FROM "customers" WHERE UPPER("customers"."name"::text) LIKE UPPER('%čen%') LIMIT 1;
SELECT DATE_TRUNC('month', "orders"."created" AT TIME ZONE 'Europe/Prague') AS "month", COUNT("orders"."id") AS "n"
FROM "orders" WHERE EXTRACT(DOW FROM "orders"."created" AT TIME ZONE 'UTC') + 1 = 1 GROUP BY 1;
SELECT "orders"."id" FROM "orders" WHERE ("orders"."details" -> 'channel') = '"web"'::jsonb;
SELECT "orders"."id" FROM "orders" WHERE ("orders"."details" -> 'count') > '1'::jsonb;
SELECT "orders"."id" FROM "orders" WHERE "orders"."tags" @> (ARRAY['gift'])::text[] AND "details" ?| '{gift,count}';
SELECT "orders"."id" FROM "orders" WHERE "orders"."created" < (STATEMENT_TIMESTAMP() - '7 days 0:00:00'::interval);
SELECT "customers"."id", (SELECT U0."price" FROM "orders" U0 WHERE U0."customer_id" = ("customers"."id")
ORDER BY U0."id" DESC LIMIT 1) AS "last_price" FROM "customers";
SELECT "status", COALESCE(ARRAY_AGG("id" ORDER BY "id") FILTER (WHERE "paid"), '{}') AS "ids" FROM "orders" GROUP BY 1;
SELECT orders.id AS orders_id, orders.quantity / CAST(2 AS NUMERIC) AS anon_1 FROM orders
ORDER BY orders.id LIMIT ALL OFFSET 5::INTEGER;
SELECT customers.id FROM customers WHERE (customers.name LIKE '%' || 'n/_'::VARCHAR || '%' ESCAPE '/');
SELECT orders.details['channel'] AS anon_1 FROM orders WHERE orders.id = ANY ('{1,2,3}'::INTEGER[]);
SELECT EXISTS (SELECT 1 FROM orders WHERE orders.shipped > '2024-06-01'::TIMESTAMP WITHOUT TIME ZONE) AS anon_1;
SELECT "orders".* FROM "orders" WHERE ("due", "id") > ('2024-02-29', 3) ORDER BY "due", "id" FETCH NEXT 5 ROWS ONLY;
SELECT c.id, related.data FROM customers c LEFT JOIN LATERAL (SELECT coalesce(json_agg(json_build_array(o.id, o.status)
ORDER BY o.id), '[]'::json) AS data FROM orders o WHERE o.customer_id = c.id) related ON true;
