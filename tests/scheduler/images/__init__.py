"""Tests of scheduler.images, and of images in pools."""
