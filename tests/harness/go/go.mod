// A separate module without dependencies, so that it does not raise the versions that tests/suites/kubernetes pins.
module quorate/tests/harness

go 1.27.0
