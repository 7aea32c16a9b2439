"""Gives the client settings of the user `guest`, who has only the rights of its roles."""


def login(ca: str, password: str) -> dict[str, str]:
    return {
        "security.protocol": "SASL_SSL",
        "ssl.ca.location": ca,
        "sasl.mechanism": "SCRAM-SHA-512",
        "sasl.username": "guest",
        "sasl.password": password,
        "log_level": "0",  # librdkafka would log each attempt to reach a killed broker.
    }
