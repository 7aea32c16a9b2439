"""Moving from Faust: runs a `faust.App` unchanged, and reads its tables. The engine never imports Faust."""
