"""Reserving ports for the parts of a platform."""

import socket
from contextlib import closing

import pytest

from moldau.cli.platform.ports import LOOPBACK, PortReservations, PortUnavailable
from tests.support.brokers.ports import free_ports


def test_a_default_port_needs_free_ports_after_it():
    default = free_ports(4)
    with socket.create_server((LOOPBACK, default + 3)), closing(PortReservations()) as ports:
        assert ports.reserve("three brokers", LOOPBACK, None, default, following=3) != default
        assert ports.reserve("two brokers", LOOPBACK, None, default, following=2) == default


def test_the_following_ports_are_reserved():
    with closing(PortReservations()) as ports, closing(PortReservations()) as others:
        first = ports.reserve("brokers", LOOPBACK, 0, following=3)
        with pytest.raises(PortUnavailable, match="in use"):
            others.reserve("console", LOOPBACK, first + 3)
