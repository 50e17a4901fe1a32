"""The JSON of images, and of the pools' templates."""

from __future__ import annotations

from typing import NotRequired, TypedDict


class ImageJson(TypedDict):
    id: str
    name: str
    project: NotRequired[str]
    state: str
    fault: str
    firmware: str
    format: str
    template: NotRequired[bool]
    size_bytes: int
    disk_bytes: int
    data_disk_bytes: list[int]
    created_s: float


class CacheJson(TypedDict):
    pool: str
    sr: str


class ShownImageJson(ImageJson):
    cached_on: list[CacheJson]


class OneImageJson(TypedDict):
    image: ShownImageJson


class RegisteredImageJson(TypedDict):
    image: ImageJson


class ImageListJson(TypedDict):
    images: list[ImageJson]


class ImageWorkJson(TypedDict):
    image: ImageJson
    task: int


class TemplateJson(TypedDict):
    name: str
    visibility: str
    projects: list[str]
    pools: list[str]
