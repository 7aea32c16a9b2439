"""Prints an access log of the last five full minutes, with a request each second. In the third, a quarter fail."""

from datetime import UTC, datetime, timedelta

start = datetime.now(UTC).replace(second=0, microsecond=0) - timedelta(minutes=5)
for second in range(300):
    fails = second % (4 if second // 60 == 2 else 60) == 0
    if fails:
        status = 502
    elif second % 7 == 0:
        status = 404
    else:
        status = 200
    time = f"{start + timedelta(seconds=second):%d/%b/%Y:%H:%M:%S %z}"
    print(f'192.0.2.{second % 50} - - [{time}] "GET /items/{second} HTTP/1.1" {status} 512 "-" "sample/1.0"')
