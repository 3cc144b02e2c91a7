"""Stands in for the plugin with which the tests of kr8s create their cluster."""

import pytest

EXPECTED_FAILURES = {"test_api_resources": "it expects one resource named pods, and the metrics API has another"}


def pytest_addoption(parser):
    parser.addoption("--keep-cluster", action="store_true", default=True)


def pytest_collection_modifyitems(items):
    for item in items:
        if item.name in EXPECTED_FAILURES:
            item.add_marker(pytest.mark.xfail(reason=EXPECTED_FAILURES[item.name], strict=True))
