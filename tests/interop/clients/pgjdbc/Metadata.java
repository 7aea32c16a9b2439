import java.math.BigDecimal;
import java.sql.*;
import java.util.StringJoiner;

/** Prints what pgJDBC learns about the view `totals` of the database at the given URL, one fact in each line. */
public class Metadata {
    public static void main(String[] arguments) throws SQLException {
        try (Connection connection = DriverManager.getConnection(arguments[0])) {
            DatabaseMetaData database = connection.getMetaData();
            String catalog = connection.getCatalog(), schema = connection.getSchema();
            print("catalog", database.getCatalogs(), "TABLE_CAT");
            print("schema", database.getSchemas(), "TABLE_SCHEM");
            print("table", database.getTables(catalog, schema, "%", new String[] {"TABLE", "VIEW"}), "TABLE_NAME");
            print("column", database.getColumns(catalog, schema, "totals", "%"),
                "COLUMN_NAME", "TYPE_NAME", "COLUMN_SIZE", "DECIMAL_DIGITS");
            print("escaped", database.getColumns(null, null, "sales", "\\_offset"), "COLUMN_NAME");
            print("key", database.getPrimaryKeys(catalog, schema, "totals"), "COLUMN_NAME", "KEY_SEQ");
            print("index", database.getIndexInfo(catalog, schema, "totals", false, true), "COLUMN_NAME");
            print("reference", database.getImportedKeys(catalog, schema, "totals"), "FK_NAME");
            print("function", database.getFunctions(catalog, schema, "%"), "FUNCTION_NAME");
            print("type", database.getTypeInfo(), "TYPE_NAME", "DATA_TYPE");
            database.getSQLKeywords();
            database.getMaxColumnNameLength();
            database.getDefaultTransactionIsolation();

            PreparedStatement query = connection.prepareStatement(
                "SELECT shop, day, total FROM public.totals WHERE shop = ? AND day >= ? AND total > ?");
            System.out.println("parameter " + query.getParameterMetaData().getParameterTypeName(2));
            ResultSetMetaData columns = query.getMetaData();
            for (int number = 1; number <= columns.getColumnCount(); number++) {
                columns.isNullable(number);
                System.out.println("result " + columns.getColumnName(number) + " " + columns.getColumnTypeName(number));
            }
            query.setString(1, "north");
            query.setDate(2, Date.valueOf("2026-05-04"));
            query.setBigDecimal(3, new BigDecimal("1.5"));
            // After five runs, the driver uses a named statement and binary results.
            for (int run = 0; run < 7; run++) {
                print("row", query.executeQuery(), "shop", "day", "total");
            }
        }
    }

    static void print(String label, ResultSet rows, String... columns) throws SQLException {
        while (rows.next()) {
            StringJoiner line = new StringJoiner(" ").add(label);
            for (String column : columns) {
                line.add(rows.getString(column));
            }
            System.out.println(line);
        }
    }
}
