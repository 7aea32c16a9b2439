-- Each line is a query for the SQL port. Most of them have different results in the two dialects.
SHOW moldau.dialect;
SELECT 7 / 2 AS half, -7 % 2 AS rest, 7 / 2.0 AS exact, 2 ^ 3 AS power, 2.5::float8::int AS rounded;
SELECT 1 / 0 AS quotient;
SELECT 2147483647 + 1 AS overflow;
SELECT 'a_b' LIKE 'a\_b' AS escaped, 'abc' ~ 'b' AS found, substring('hello', -1, 3) AS part;
SELECT extract(second FROM time '10:00:12.75') AS seconds, DATE '2020-03-02' - DATE '2020-01-01' AS days;
SELECT date_trunc('month', DATE '2020-03-02') AS started, INTERVAL '36 hours' AS span;
SELECT to_char(TIMESTAMP '2020-03-02 10:00', 'YYYY-MM-DD HH24:MI') AS shown;
SELECT id, buyer, price, tags, _key, _timestamp FROM orders ORDER BY id;
SELECT buyer FROM orders ORDER BY buyer DESC;
SELECT count(*), sum(id), avg(id), max(price) FROM orders;
SELECT id, cart FROM orders ORDER BY id;
SELECT id, cart ->> 'note' AS note FROM orders ORDER BY id;
SELECT id, cart.id AS cart_id FROM latest('orders') ORDER BY 1;
SELECT column_name, data_type FROM information_schema.columns WHERE table_name = 'orders' ORDER BY ordinal_position;
SELECT missing FROM orders;
SELECT * FROM missing;
