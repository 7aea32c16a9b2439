// Prints the rows of a table in which a column has a value. Arguments: the metadata file, the column and the value.
import org.apache.hadoop.conf.Configuration;
import org.apache.iceberg.BaseTable;
import org.apache.iceberg.StaticTableOperations;
import org.apache.iceberg.data.IcebergGenerics;
import org.apache.iceberg.expressions.Expressions;
import org.apache.iceberg.hadoop.HadoopFileIO;

public class ReadIceberg {
    public static void main(String[] arguments) throws Exception {
        var operations = new StaticTableOperations(arguments[0], new HadoopFileIO(new Configuration()));
        var scan = IcebergGenerics.read(new BaseTable(operations, "table"));
        try (var rows = scan.where(Expressions.equal(arguments[1], arguments[2])).build()) {
            rows.forEach(System.out::println);
        }
    }
}
