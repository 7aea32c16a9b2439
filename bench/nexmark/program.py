"""For `moldau streams run`: the query NEXMARK_QUERY as the application NEXMARK_APPLICATION."""

import os

from bench.nexmark.queries import QUERIES
from moldau.streams import App

app = App(os.environ["NEXMARK_APPLICATION"])
QUERIES[os.environ["NEXMARK_QUERY"]](app)
