-- Views that answer the 22 business questions of TPC-H. Their parameters suit the small tables of test_tpch.py.

CREATE TABLE region (r_regionkey BIGINT PRIMARY KEY, r_name TEXT);
CREATE TABLE nation (n_nationkey BIGINT PRIMARY KEY, n_name TEXT, n_regionkey BIGINT);
CREATE TABLE supplier (s_suppkey BIGINT PRIMARY KEY, s_name TEXT, s_address TEXT, s_nationkey BIGINT, s_phone TEXT,
    s_acctbal DECIMAL(15, 2), s_comment TEXT);
CREATE TABLE customer (c_custkey BIGINT PRIMARY KEY, c_name TEXT, c_address TEXT, c_nationkey BIGINT, c_phone TEXT,
    c_acctbal DECIMAL(15, 2), c_mktsegment TEXT, c_comment TEXT);
CREATE TABLE part (p_partkey BIGINT PRIMARY KEY, p_name TEXT, p_mfgr TEXT, p_brand TEXT, p_type TEXT, p_size INT,
    p_container TEXT);
CREATE TABLE partsupp (ps_partkey BIGINT, ps_suppkey BIGINT, ps_availqty INT, ps_supplycost DECIMAL(15, 2),
    PRIMARY KEY (ps_partkey, ps_suppkey));
CREATE TABLE orders (o_orderkey BIGINT PRIMARY KEY, o_custkey BIGINT, o_orderstatus TEXT, o_totalprice DECIMAL(15, 2),
    o_orderdate DATE, o_orderpriority TEXT, o_shippriority INT, o_comment TEXT);
CREATE TABLE lineitem (l_orderkey BIGINT, l_linenumber INT, l_partkey BIGINT, l_suppkey BIGINT,
    l_quantity DECIMAL(15, 2), l_extendedprice DECIMAL(15, 2), l_discount DECIMAL(15, 2), l_tax DECIMAL(15, 2),
    l_returnflag TEXT, l_linestatus TEXT, l_shipdate DATE, l_commitdate DATE, l_receiptdate DATE, l_shipinstruct TEXT,
    l_shipmode TEXT, PRIMARY KEY (l_orderkey, l_linenumber));

-- Totals of shipped items, by status.
CREATE MATERIALIZED VIEW q1 AS
SELECT l_returnflag, l_linestatus, sum(l_quantity) AS quantity, sum(l_extendedprice) AS price,
    sum(l_extendedprice * (1 - l_discount)) AS revenue, sum(l_extendedprice * (1 - l_discount) * (1 + l_tax)) AS charge,
    avg(l_quantity) AS mean_quantity, avg(l_extendedprice) AS mean_price, avg(l_discount) AS mean_discount, count(*) AS n
FROM lineitem WHERE l_shipdate <= DATE '1998-12-01' - INTERVAL 100 DAYS GROUP BY ALL ORDER BY 1, 2;

-- The cheapest Asian supplier of each small tin part.
CREATE MATERIALIZED VIEW q2 AS
SELECT s_acctbal, n_name, s_name, p_partkey, p_mfgr, s_address, s_phone, s_comment
FROM part, supplier, partsupp, nation, region
WHERE ps_partkey = p_partkey AND ps_suppkey = s_suppkey AND s_nationkey = n_nationkey AND n_regionkey = r_regionkey
    AND r_name = 'ASIA' AND p_size = 1 AND p_type LIKE '%TIN' AND ps_supplycost = (
        SELECT min(ps_supplycost) FROM partsupp, supplier, nation, region
        WHERE ps_partkey = p_partkey AND ps_suppkey = s_suppkey AND s_nationkey = n_nationkey
            AND n_regionkey = r_regionkey AND r_name = 'ASIA')
ORDER BY 1 DESC, 2, 3, 4 LIMIT 100;

-- The largest orders that were still open on one day.
CREATE MATERIALIZED VIEW q3 AS
SELECT l_orderkey, o_orderdate, o_shippriority, sum(l_extendedprice * (1 - l_discount)) AS revenue
FROM customer, orders, lineitem
WHERE o_custkey = c_custkey AND l_orderkey = o_orderkey AND c_mktsegment = 'BUILDING'
    AND o_orderdate < DATE '1995-03-10' AND l_shipdate > DATE '1995-03-10'
GROUP BY ALL ORDER BY revenue DESC, o_orderdate LIMIT 10;

-- Orders with a late item, by priority.
CREATE MATERIALIZED VIEW q4 AS
SELECT o_orderpriority, count(*) AS n FROM orders
WHERE date_trunc('quarter', o_orderdate) = DATE '1994-04-01'
    AND EXISTS (FROM lineitem WHERE l_orderkey = o_orderkey AND l_receiptdate > l_commitdate)
GROUP BY ALL ORDER BY 1;

-- Domestic trade in each Asian nation.
CREATE MATERIALIZED VIEW q5 AS
SELECT n_name, sum(l_extendedprice * (1 - l_discount)) AS revenue
FROM customer, orders, lineitem, supplier, nation, region
WHERE o_custkey = c_custkey AND l_orderkey = o_orderkey AND l_suppkey = s_suppkey AND s_nationkey = c_nationkey
    AND s_nationkey = n_nationkey AND n_regionkey = r_regionkey AND r_name = 'ASIA' AND year(o_orderdate) = 1994
GROUP BY ALL ORDER BY revenue DESC;

-- The cost of medium discounts on small quantities.
CREATE MATERIALIZED VIEW q6 AS
SELECT sum(l_extendedprice * l_discount) AS cost FROM lineitem
WHERE year(l_shipdate) = 1994 AND l_discount BETWEEN 0.04 AND 0.06 AND l_quantity < 25;

-- Trade between two nations, in each direction.
CREATE MATERIALIZED VIEW q7 AS
SELECT seller.n_name AS origin, buyer.n_name AS destination, year(l_shipdate) AS shipped_in,
    sum(l_extendedprice * (1 - l_discount)) AS revenue
FROM supplier, lineitem, orders, customer, nation seller, nation buyer
WHERE l_suppkey = s_suppkey AND l_orderkey = o_orderkey AND o_custkey = c_custkey
    AND s_nationkey = seller.n_nationkey AND c_nationkey = buyer.n_nationkey AND shipped_in IN (1995, 1996)
    AND (origin = 'NATION 1' AND destination = 'NATION 2' OR origin = 'NATION 2' AND destination = 'NATION 1')
GROUP BY ALL ORDER BY 1, 2, 3;

-- One nation's share of the Asian market for one type of part.
CREATE MATERIALIZED VIEW q8 AS
SELECT year(o_orderdate) AS ordered_in, sum(if(seller.n_name = 'NATION 1', l_extendedprice * (1 - l_discount), 0))
    / sum(l_extendedprice * (1 - l_discount)) AS share
FROM part, supplier, lineitem, orders, customer, nation buyer, nation seller, region
WHERE l_partkey = p_partkey AND l_suppkey = s_suppkey AND l_orderkey = o_orderkey AND o_custkey = c_custkey
    AND c_nationkey = buyer.n_nationkey AND s_nationkey = seller.n_nationkey AND buyer.n_regionkey = r_regionkey
    AND r_name = 'ASIA' AND p_type = 'SMALL TIN' AND ordered_in IN (1995, 1996)
GROUP BY ALL ORDER BY 1;

-- The profit on blue parts, by nation and year.
CREATE MATERIALIZED VIEW q9 AS
SELECT n_name, year(o_orderdate) AS ordered_in,
    sum(l_extendedprice * (1 - l_discount) - l_quantity * ps_supplycost) AS profit
FROM part, supplier, lineitem, partsupp, orders, nation
WHERE l_partkey = p_partkey AND l_suppkey = s_suppkey AND l_partkey = ps_partkey AND l_suppkey = ps_suppkey
    AND l_orderkey = o_orderkey AND s_nationkey = n_nationkey AND p_name LIKE '%blue%'
GROUP BY ALL ORDER BY 1, 2 DESC;

-- The customers who returned the most.
CREATE MATERIALIZED VIEW q10 AS
SELECT c_custkey, c_name, c_acctbal, c_address, c_phone, c_comment, n_name,
    sum(l_extendedprice * (1 - l_discount)) AS returned
FROM customer, orders, lineitem, nation
WHERE o_custkey = c_custkey AND l_orderkey = o_orderkey AND c_nationkey = n_nationkey AND l_returnflag = 'R'
    AND date_trunc('quarter', o_orderdate) = DATE '1993-10-01'
GROUP BY ALL ORDER BY returned DESC LIMIT 20;

-- The parts that make up much of one nation's stock.
CREATE MATERIALIZED VIEW q11 AS
WITH stock AS (
    SELECT ps_partkey, ps_availqty * ps_supplycost AS worth FROM partsupp, supplier, nation
    WHERE ps_suppkey = s_suppkey AND s_nationkey = n_nationkey AND n_name = 'NATION 1')
SELECT ps_partkey, sum(worth) AS total FROM stock GROUP BY ps_partkey
HAVING total > (SELECT 0.02 * sum(worth) FROM stock) ORDER BY total DESC;

-- Items that left in time but arrived late, by means of transport.
CREATE MATERIALIZED VIEW q12 AS
SELECT l_shipmode, count(*) FILTER (o_orderpriority < '3') AS urgent, count(*) FILTER (o_orderpriority > '3') AS other
FROM orders, lineitem
WHERE l_orderkey = o_orderkey AND l_shipmode IN ('RAIL', 'SHIP') AND year(l_receiptdate) = 1994
    AND l_shipdate < l_commitdate AND l_commitdate < l_receiptdate
GROUP BY ALL ORDER BY 1;

-- How many customers have each number of orders.
CREATE MATERIALIZED VIEW q13 AS
SELECT n, count(*) AS customers FROM (
    SELECT count(o_orderkey) AS n
    FROM customer LEFT JOIN orders ON o_custkey = c_custkey AND o_comment NOT LIKE '%a%bc%' GROUP BY c_custkey)
GROUP BY n ORDER BY customers DESC, n DESC;

-- The share of promoted parts in one month's revenue.
CREATE MATERIALIZED VIEW q14 AS
SELECT 100 * sum(if(p_type LIKE 'PROMO%', l_extendedprice * (1 - l_discount), 0))
    / sum(l_extendedprice * (1 - l_discount)) AS percentage
FROM lineitem, part WHERE l_partkey = p_partkey AND date_trunc('month', l_shipdate) = DATE '1995-06-01';

-- The best suppliers of one quarter.
CREATE VIEW quarter_sales AS
SELECT l_suppkey, sum(l_extendedprice * (1 - l_discount)) AS revenue FROM lineitem
WHERE date_trunc('quarter', l_shipdate) = DATE '1996-04-01' GROUP BY ALL;

CREATE MATERIALIZED VIEW q15 AS
SELECT s_suppkey, s_name, s_address, s_phone, revenue FROM supplier, quarter_sales
WHERE l_suppkey = s_suppkey AND revenue = (SELECT max(revenue) FROM quarter_sales) ORDER BY 1;

-- The number of suppliers without a bad remark, for each kind of part.
CREATE MATERIALIZED VIEW q16 AS
SELECT p_brand, p_type, p_size, count(DISTINCT ps_suppkey) AS suppliers FROM partsupp, part
WHERE ps_partkey = p_partkey AND p_brand <> 'Brand#0' AND p_type NOT LIKE 'SMALL%' AND p_size IN (1, 2, 4)
    AND ps_suppkey NOT IN (SELECT s_suppkey FROM supplier WHERE s_comment LIKE '%a%b%')
GROUP BY ALL ORDER BY suppliers DESC, 1, 2, 3;

-- The yearly revenue from unusually small quantities.
CREATE MATERIALIZED VIEW q17 AS
SELECT sum(l_extendedprice) / 7 AS yearly FROM lineitem, part
WHERE l_partkey = p_partkey AND p_brand = 'Brand#1' AND p_container = 'BOX'
    AND l_quantity < (SELECT avg(l_quantity) / 5 FROM lineitem WHERE l_partkey = p_partkey);

-- The orders with the largest quantities.
CREATE MATERIALIZED VIEW q18 AS
SELECT c_custkey, c_name, o_orderkey, o_orderdate, o_totalprice, sum(l_quantity) AS quantity
FROM customer, orders, lineitem
WHERE o_custkey = c_custkey AND l_orderkey = o_orderkey
    AND o_orderkey IN (SELECT l_orderkey FROM lineitem GROUP BY 1 HAVING sum(l_quantity) > 150)
GROUP BY ALL ORDER BY o_totalprice DESC, o_orderdate LIMIT 100;

-- The revenue from three kinds of air freight. Each branch repeats the join's equality.
CREATE MATERIALIZED VIEW q19 AS
SELECT sum(l_extendedprice * (1 - l_discount)) AS revenue FROM lineitem, part
WHERE (l_partkey = p_partkey AND l_shipmode = 'AIR' AND l_shipinstruct = 'NONE' AND p_brand = 'Brand#0'
        AND p_container IN ('BAG', 'BOX') AND p_size <= 2 AND l_quantity BETWEEN 1 AND 20)
    OR (l_partkey = p_partkey AND l_shipmode = 'AIR' AND l_shipinstruct = 'NONE' AND p_brand = 'Brand#1'
        AND p_container IN ('BOX', 'JAR') AND p_size <= 3 AND l_quantity BETWEEN 15 AND 35)
    OR (l_partkey = p_partkey AND l_shipmode = 'AIR' AND l_shipinstruct = 'NONE' AND p_brand = 'Brand#2'
        AND p_container IN ('JAR', 'BAG') AND p_size <= 4 AND l_quantity BETWEEN 30 AND 50);

-- Suppliers whose stock of a blue part exceeds half of a year's sales.
CREATE MATERIALIZED VIEW q20 AS
SELECT s_name, s_address FROM supplier, nation
WHERE s_nationkey = n_nationkey AND n_name = 'NATION 2' AND s_suppkey IN (
    SELECT ps_suppkey FROM partsupp
    WHERE ps_partkey IN (SELECT p_partkey FROM part WHERE p_name LIKE 'blue%') AND ps_availqty > (
        SELECT sum(l_quantity) / 2 FROM lineitem
        WHERE l_partkey = ps_partkey AND l_suppkey = ps_suppkey AND year(l_shipdate) = 1994))
ORDER BY 1;

-- Suppliers who were the only late one among the suppliers of an order.
CREATE MATERIALIZED VIEW q21 AS
SELECT s_name, count(*) AS delays FROM supplier, lineitem own, orders, nation
WHERE l_suppkey = s_suppkey AND l_orderkey = o_orderkey AND s_nationkey = n_nationkey AND n_name = 'NATION 1'
    AND o_orderstatus = 'F' AND l_receiptdate > l_commitdate
    AND EXISTS (FROM lineitem WHERE l_orderkey = own.l_orderkey AND l_suppkey <> own.l_suppkey)
    AND NOT EXISTS (
        FROM lineitem WHERE l_orderkey = own.l_orderkey AND l_suppkey <> own.l_suppkey AND l_receiptdate > l_commitdate)
GROUP BY ALL ORDER BY delays DESC, s_name LIMIT 100;

-- Wealthy customers without orders, by country code.
CREATE MATERIALIZED VIEW q22 AS
WITH chosen AS (SELECT *, c_phone[:2] AS code FROM customer WHERE code IN ('10', '11', '13', '14', '16', '17', '19'))
SELECT code, count(*) AS customers, sum(c_acctbal) AS balance FROM chosen
WHERE c_acctbal > (SELECT avg(c_acctbal) FROM chosen WHERE c_acctbal > 0)
    AND NOT EXISTS (FROM orders WHERE o_custkey = c_custkey)
GROUP BY ALL ORDER BY 1;
