"""Terraform's ten most used resources go through their life cycle. `make test SUITE=terraform` has all the others."""

import pytest

from support.terraform_cases import CASES, run_case


@pytest.mark.promise("Terraform works unchanged")
@pytest.mark.long
def test_common_resources_are_created_updated_imported_and_destroyed(cluster, tmp_path):
    assert run_case(cluster, CASES / "common.tf", tmp_path) == {}
