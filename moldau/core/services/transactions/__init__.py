"""The broker's side of transactions: partition verification, markers and producer ids."""
