"""Prints 100 messages for `logger --prio-prefix`. Three in ten have personal data or a secret."""

PRIVATE = {
    3: "<14>order {number} confirmed to customer{number}@example.com",
    6: "<11>order {number} declined for card 4111 1111 1111 1111",
    9: "<12>order {number} retried with token=sample-{number}",
}

for number in range(100):
    print(PRIVATE.get(number % 10, "<14>order {number} shipped").format(number=number))
