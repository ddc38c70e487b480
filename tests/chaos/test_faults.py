"""A run that breaks nothing proves nothing."""

import pytest

from faults import FAULTS, chosen


def test_faults_are_chosen_by_their_names():
    assert chosen("") == FAULTS
    assert [name for name, *_ in chosen("full disk")] == ["full disk of a controller", "full disk of a worker"]


def test_a_name_that_no_fault_has_is_rejected():
    with pytest.raises(SystemExit, match="no fault has 'wroker' in its name"):
        chosen("wroker")
