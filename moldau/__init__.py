"""Moldau: a streaming platform that speaks the Apache Kafka protocol, in Python.

`import moldau` must stay cheap, so everything but the version is imported on first use.
"""

__version__ = "0.7.0"

__all__ = ["Broker", "ConfigError", "KafkaError", "MoldauError", "StorageError", "__version__"]

_MODULES = {
    "Broker": "moldau.embedded",
    "ConfigError": "moldau.core.base.errors",
    "KafkaError": "moldau.core.base.errors",
    "MoldauError": "moldau.core.base.errors",
    "StorageError": "moldau.core.base.errors",
}


def __getattr__(name: str) -> object:
    """Import a public name of the package when it is first used."""
    import importlib

    module = _MODULES.get(name)
    if module is None:
        raise AttributeError(f"module {__name__!r} has no attribute {name!r}")
    value: object = getattr(importlib.import_module(module), name)
    globals()[name] = value
    return value


def __dir__() -> list[str]:
    return sorted({*globals(), *__all__})
