-- Each macro returns the rows of a table for a relation of row numbers `n` and versions `v`. An update increases the
-- version. The variable `ends` has the number of orders that were created until the end of each phase.

CREATE MACRO pick(n, salt, choices) AS (hash(hash(n) // 2 + hash(salt) // 2) % choices::UBIGINT)::BIGINT;
CREATE MACRO one_of(n, salt, words) AS split(words, ',')[1 + pick(n, salt, len(split(words, ',')))];
CREATE MACRO money(cents) AS (cents * 0.01)::DECIMAL(15, 2);
CREATE MACRO uuid_of(kind, n) AS md5(kind || n)::UUID;
CREATE MACRO moment(n) AS make_timestamp(1790000000000000 + n * 1000003);
-- Return a foreign key of an order, for a table with one row per `ratio` orders. The warm-up refers only to its own rows.
CREATE MACRO parent(n, salt, ratio) AS pick(n, salt, getvariable('ends')[if(n < getvariable('ends')[1], 1, 2)] // ratio);

CREATE MACRO customers(numbers) AS TABLE
SELECT n AS pk, 'Customer ' || n AS name, 'region-' || (n + v) % 50 AS region FROM query_table(numbers);

CREATE MACRO orders(numbers) AS TABLE
SELECT n AS pk, parent(n, 'customer', 10) AS customer_id, 100 + pick(n, v, 50000) AS amount,
    if((n + v) % 10 = 0, 'cancelled', one_of(n + v, 'status', 'new,paid,shipped')) AS status
FROM query_table(numbers);

CREATE MACRO wide_customers(numbers) AS TABLE
SELECT uuid_of('customer', pk) AS pk, name, region, moment(pk) AS joined_at FROM customers(numbers);

CREATE MACRO wide_orders(numbers) AS TABLE
SELECT uuid_of('order', pk) AS pk, uuid_of('customer', customer_id) AS customer_id, money(amount) AS amount, status,
    money(amount // 5) AS tax, money(pick(pk, 'shipping', 2000)) AS shipping, money(amount // 20) AS discount,
    one_of(pk, 'currency', 'EUR,USD,CZK') AS currency, 1 + pick(pk, 'items', 9) AS items, pk % 7 = 0 AS is_gift,
    moment(pk) AS created_at, moment(pk + amount) AS updated_at, moment(pk + 500000)::DATE AS due_on,
    if(status = 'shipped', moment(pk + 90000), NULL) AS shipped_at, uuid_of('payment', pk) AS payment_id,
    one_of(pk, 'channel', 'web,app,store') AS channel, pick(pk, 'street', 999) || ' River Street' AS street,
    'City ' || pick(pk, 'city', 5000) AS city, (10000 + pick(pk, 'postcode', 89999))::TEXT AS postcode,
    if(pk % 4 = 0, 'Please ring twice: ' || pk, NULL) AS note
FROM orders(numbers);

-- These tables have TPC-H's columns and proportions, with four items in each order. The last order of each phase is
-- large and passes the filters of queries 3 and 10, so their top rows are not final before the end of the input.
CREATE MACRO is_last(n) AS list_contains(getvariable('ends'), n + 1);
CREATE MACRO order_date(n) AS if(is_last(n), DATE '1993-11-01', DATE '1992-01-01' + pick(n, 'date', 2406)::INT);
CREATE MACRO remark(n) AS md5(n::TEXT)[:10 + n % 23];
CREATE MACRO phone(n) AS (10000000000 + pick(n, 'phone', 9999999999))::TEXT;

CREATE MACRO tpch_region(numbers) AS TABLE
SELECT n AS r_regionkey, ['AFRICA', 'AMERICA', 'ASIA', 'EUROPE', 'MIDDLE EAST'][n + 1] AS r_name, remark(n) AS r_comment
FROM query_table(numbers);

CREATE MACRO tpch_nation(numbers) AS TABLE
SELECT n AS n_nationkey, 'NATION ' || n AS n_name, n % 5 AS n_regionkey, remark(n) AS n_comment FROM query_table(numbers);

CREATE MACRO tpch_supplier(numbers) AS TABLE
SELECT n AS s_suppkey, 'Supplier#' || n AS s_name, remark(n + 1) AS s_address, n % 25 AS s_nationkey, phone(n) AS s_phone,
    money(pick(n, 'balance', 999999)) AS s_acctbal, remark(n) AS s_comment
FROM query_table(numbers);

CREATE MACRO tpch_customer(numbers) AS TABLE
SELECT n AS c_custkey, 'Customer#' || n AS c_name, remark(n + 1) AS c_address, pick(n, 'nation', 25) AS c_nationkey,
    phone(n) AS c_phone, money(pick(n, 'balance', 999999)) AS c_acctbal,
    ['BUILDING', 'AUTOMOBILE', 'FURNITURE', 'HOUSEHOLD', 'MACHINERY'][n % 5 + 1] AS c_mktsegment, remark(n) AS c_comment
FROM query_table(numbers);

CREATE MACRO tpch_orders(numbers) AS TABLE
SELECT n AS o_orderkey, if(is_last(n), 0, parent(n, 'customer', 10)) AS o_custkey,
    one_of(n, 'status', 'F,O,P') AS o_orderstatus, money(pick(n, 'total', 40000000)) AS o_totalprice,
    order_date(n) AS o_orderdate, one_of(n, 'priority', '1-URGENT,2-HIGH,3-MEDIUM,5-LOW') AS o_orderpriority,
    'Clerk#' || pick(n, 'clerk', 1000) AS o_clerk, 0::BIGINT AS o_shippriority, remark(n) AS o_comment
FROM query_table(numbers);

CREATE MACRO tpch_lineitem(numbers) AS TABLE
SELECT n // 4 AS l_orderkey, n % 4 + 1 AS l_linenumber, pick(n, 'part', 200000) AS l_partkey,
    parent(n // 4, n % 4, 150) AS l_suppkey, money(100 + 100 * pick(n, 'quantity', 50)) AS l_quantity,
    money(if(is_last(n // 4), 1000, l_quantity) * (90000 + pick(n, 'price', 110000))) AS l_extendedprice,
    money(pick(n, 'discount', 11)) AS l_discount, money(pick(n, 'tax', 9)) AS l_tax,
    order_date(n // 4) + if(is_last(n // 4), 520, 1 + pick(n, 'ship', 121))::INT AS l_shipdate,
    order_date(n // 4) + 30 + pick(n, 'commit', 61)::INT AS l_commitdate,
    l_shipdate + 1 + pick(n, 'receipt', 30)::INT AS l_receiptdate,
    if(l_receiptdate > DATE '1995-06-17', 'N', if(n % 2 = 1, 'R', 'A')) AS l_returnflag,
    if(l_shipdate > DATE '1995-06-17', 'O', 'F') AS l_linestatus,
    one_of(n, 'instruction', 'NONE,COLLECT COD,DELIVER IN PERSON') AS l_shipinstruct,
    one_of(n, 'mode', 'AIR,RAIL,SHIP,TRUCK,MAIL') AS l_shipmode, remark(n) AS l_comment
FROM query_table(numbers);
