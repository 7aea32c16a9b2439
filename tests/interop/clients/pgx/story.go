// Queries the SQL port in the four modes in which pgx binds parameters, in a batch, and with COPY.
package main

import (
	"context"
	"fmt"
	"log"
	"os"
	"time"

	"github.com/jackc/pgx/v5"
)

const query = `SELECT shop, total, sold + $1 * interval '1 day', items FROM sales JOIN totals USING (shop)
	WHERE total > $2 AND items[1] = ANY($3) AND sold < $4 LIMIT $5`

func check(err error) {
	if err != nil {
		log.Fatal(err)
	}
}

func show(row pgx.Row) {
	var shop string
	var total float64
	var due time.Time
	var items []int64
	check(row.Scan(&shop, &total, &due, &items))
	fmt.Println(shop, total, due.UTC().Format(time.RFC3339), items)
}

func main() {
	ctx := context.Background()
	connection, err := pgx.Connect(ctx, os.Args[1])
	check(err)
	defer connection.Close(ctx)
	check(connection.Ping(ctx))

	values := []any{2, 3.749, []int64{1, 7}, time.Date(2026, 6, 1, 0, 0, 0, 0, time.UTC), 1}
	for _, mode := range []pgx.QueryExecMode{
		pgx.QueryExecModeCacheStatement,
		pgx.QueryExecModeCacheDescribe,
		pgx.QueryExecModeDescribeExec,
		pgx.QueryExecModeExec,
	} {
		show(connection.QueryRow(ctx, query, append([]any{mode}, values...)...))
	}

	batch := &pgx.Batch{}
	batch.Queue(query, values...)
	results := connection.SendBatch(ctx, batch)
	show(results.QueryRow())
	check(results.Close())

	_, err = connection.PgConn().CopyTo(ctx, os.Stdout, "COPY (SELECT * FROM totals WHERE total = 4) TO STDOUT CSV")
	check(err)
}
