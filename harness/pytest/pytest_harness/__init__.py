"""Gives each test a k3s cluster in VMs, with faults. See docs/pytest.md of the harness."""

from pytest_harness.client import HarnessError, Lab, Result, StepFailed

__all__ = ["HarnessError", "Lab", "Result", "StepFailed"]
