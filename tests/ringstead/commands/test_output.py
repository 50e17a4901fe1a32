"""The tables of all commands."""

from ringstead.commands.output import print_table, zone_text


def test_a_table_is_aligned_under_upper_case_headers(capsys):
    """Units keep their case, wide characters and several lines keep the columns, and control characters are escaped."""
    print_table(["name", "disk GiB h"], [["日本語", 1], ["a\nb", ("+2", "red")], ["\x1b[J"]], left=["name"])
    assert capsys.readouterr().out.splitlines() == [
        "NAME    DISK GiB h",
        "日本語           1",
        "a               +2",
        "b",
        "\\x1b[J",
    ]


def test_only_region_1_is_left_out_of_zones():
    """The short spelling means region 1 wherever a zone is typed."""
    assert zone_text("r1z2,r11z1,r2z1") == "z2,r11z1,r2z1"
