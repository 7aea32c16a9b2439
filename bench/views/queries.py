"""The queries of the views. Moldau maintains them, and DuckDB computes their expected results."""

_REVENUE = "sum(l_extendedprice * (1 - l_discount)) AS revenue"
_PLACED = "FROM orders JOIN customers ON customer_id = customers.pk WHERE status <> 'cancelled'"
_BY_REGION = f"SELECT region, count(*) AS n, sum(amount) AS amount {_PLACED} GROUP BY region"
_EXTREMES = f"""
    SELECT region, count(*) AS n, min(amount) AS lowest, max(amount) AS highest, count(DISTINCT customer_id) AS buyers
    {_PLACED} GROUP BY region"""
_TOP = f"""
    SELECT region, customer_id, amount,
        row_number() OVER (PARTITION BY region ORDER BY amount DESC, customer_id) AS place
    {_PLACED} QUALIFY place <= 10"""

TPCH = {
    "q1": f"""
        SELECT l_returnflag, l_linestatus, sum(l_quantity) AS quantity, sum(l_extendedprice) AS price, {_REVENUE},
            sum(l_extendedprice * (1 - l_discount) * (1 + l_tax)) AS charge, avg(l_quantity) AS mean_quantity,
            avg(l_extendedprice) AS mean_price, avg(l_discount) AS mean_discount, count(*) AS n
        FROM lineitem WHERE l_shipdate <= DATE '1998-09-02' GROUP BY ALL""",
    "q3": f"""
        SELECT l_orderkey, o_orderdate, o_shippriority, {_REVENUE}
        FROM customer JOIN orders ON c_custkey = o_custkey JOIN lineitem ON l_orderkey = o_orderkey
        WHERE c_mktsegment = 'BUILDING' AND o_orderdate < DATE '1995-03-15' AND l_shipdate > DATE '1995-03-15'
        GROUP BY ALL ORDER BY revenue DESC, o_orderdate LIMIT 10""",
    "q5": f"""
        SELECT n_name, {_REVENUE}
        FROM customer JOIN orders ON c_custkey = o_custkey JOIN lineitem ON l_orderkey = o_orderkey
            JOIN supplier ON l_suppkey = s_suppkey AND c_nationkey = s_nationkey
            JOIN nation ON s_nationkey = n_nationkey JOIN region ON n_regionkey = r_regionkey
        WHERE r_name = 'ASIA' AND o_orderdate >= DATE '1994-01-01' AND o_orderdate < DATE '1995-01-01' GROUP BY ALL""",
    "q6": """
        SELECT sum(l_extendedprice * l_discount) AS revenue FROM lineitem
        WHERE l_shipdate >= DATE '1994-01-01' AND l_shipdate < DATE '1995-01-01'
            AND l_discount BETWEEN 0.05 AND 0.07 AND l_quantity < 24""",
    "q10": f"""
        SELECT c_custkey, c_name, c_acctbal, n_name, c_address, c_phone, c_comment, {_REVENUE}
        FROM customer JOIN orders ON c_custkey = o_custkey JOIN lineitem ON l_orderkey = o_orderkey
            JOIN nation ON c_nationkey = n_nationkey
        WHERE o_orderdate >= DATE '1993-10-01' AND o_orderdate < DATE '1994-01-01' AND l_returnflag = 'R'
        GROUP BY ALL ORDER BY revenue DESC LIMIT 20""",
}
QUERIES = {"orders": _BY_REGION, "wide": _BY_REGION, "extremes": _EXTREMES, "top": _TOP, **TPCH}
