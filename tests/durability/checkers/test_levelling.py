"""The soak test's judgement finds growth, and accepts the shapes of a healthy process."""

import pytest

from tests.support.soak.levelling import Noise, keeps_growing

GROWING = {
    "steady leak": lambda second: 100 + second / 50,
    "leak in steps": lambda second: 100 + second // 90 * 2,
    "leak below a larger sawtooth": lambda second: second % 20 * 5 + second / 50,
    "leak that begins halfway": lambda second: 100 + max(0, second - 200) / 10,
    "leak after an early peak": lambda second: 500 if second < 30 else 100 + second / 50,
}
LEVEL = {
    "constant": lambda _: 100,
    "cache that fills": lambda second: min(second, 220),
    "sawtooth": lambda second: second % 20 * 5,
    "one late step": lambda second: 100 if second < 300 else 200,
    "two alternating levels": lambda second: 100 + second // 100 % 2 * 50,
    "stalls that get worse": lambda second: 100 + second % 2 * second,
    "drift within the noise": lambda second: 100 + second / 200,
}


@pytest.mark.parametrize("shape", GROWING)
def test_growth_is_found(shape):
    assert keeps_growing([GROWING[shape](second) for second in range(400)], Noise(1))


@pytest.mark.parametrize("shape", LEVEL)
def test_a_series_that_levels_off_passes(shape):
    assert not keeps_growing([LEVEL[shape](second) for second in range(400)], Noise(1))


def test_noise_can_be_a_share_of_the_level():
    noise = Noise(0, share=0.08)
    assert keeps_growing(range(400, 800), noise)
    assert not keeps_growing(range(4000, 4400), noise)


def test_too_few_values_are_rejected():
    with pytest.raises(ValueError, match="too few"):
        keeps_growing([1, 2, 3, 4], Noise(0))
