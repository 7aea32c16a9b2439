"""Writes a few lines a second to a log file, and rotates the file. The script's argument is the file's path."""

import logging
import random
import sys
import time
from logging.handlers import RotatingFileHandler

LINES = [
    *[(logging.INFO, "request %d served")] * 12,
    *[(logging.DEBUG, "cache miss for item %d")] * 4,
    *[(logging.WARNING, "request %d was slow")] * 3,
    (logging.ERROR, "payment %d was declined"),
]

if __name__ == "__main__":
    file = RotatingFileHandler(sys.argv[1], maxBytes=1_000_000, backupCount=2)
    logging.basicConfig(handlers=[file], level=logging.DEBUG, format="%(asctime)s %(levelname)s %(message)s")
    while True:
        level, text = random.choice(LINES)
        logging.log(level, text, random.randrange(10_000))
        time.sleep(random.uniform(0.0, 0.3))
