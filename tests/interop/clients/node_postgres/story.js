// Queries the SQL port with node-postgres, which sends each parameter as text without a type. Prints rows as JSON.
const { Client } = require("pg");

async function main(url) {
  const client = new Client({ connectionString: url, statement_timeout: 60000 });
  await client.connect();
  const rows = async (text, values, name) => (await client.query({ text, values, name, rowMode: "array" })).rows;
  const above = "SELECT total FROM totals WHERE total > $1 ORDER BY 1";
  const results = {
    decimals: await rows(above, [3.749], "above"),
    large: await rows(above, [1e15], "above"),
    list: await rows("SELECT shop FROM totals WHERE total = ANY($1)", [[3.751, 4]]),
    days: await rows("SELECT sold + $1 * interval '1 day', items FROM sales WHERE sold < $2 AND $3 LIMIT $4", [
      1.5,
      new Date("2026-05-04T12:01:00Z"),
      true,
      5,
    ]),
    bytes: await rows("SELECT octet_length($1::bytea)::int", [Buffer.from([0, 255])]),
    error: await rows("SELECT * FROM missing WHERE n = $1", [1]).catch((error) => error.code),
  };
  await client.end();
  console.log(JSON.stringify(results));
}

main(process.argv[2]);
