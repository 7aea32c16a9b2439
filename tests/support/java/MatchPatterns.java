import java.io.*;
import java.nio.charset.StandardCharsets;
import java.util.*;
import java.util.regex.*;

/** Reads lines with a pattern and texts, in hex. Prints 1 or 0 for each text that matches or not, or "invalid". */
public class MatchPatterns {
    public static void main(String[] args) {
        new BufferedReader(new InputStreamReader(System.in)).lines().forEach(line -> {
            List<String> words = Arrays.stream(line.split(",", -1))
                .map(word -> new String(HexFormat.of().parseHex(word), StandardCharsets.UTF_8)).toList();
            try {
                Pattern pattern = Pattern.compile(words.get(0));
                StringBuilder result = new StringBuilder();
                words.stream().skip(1).forEach(text -> result.append(pattern.matcher(text).matches() ? 1 : 0));
                System.out.println(result);
            } catch (PatternSyntaxException error) {
                System.out.println("invalid");
            }
        });
    }
}
