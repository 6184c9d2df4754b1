"""Line coverage and mutation testing of the simulator; see docs/test/BLIND_SPOTS.md."""
