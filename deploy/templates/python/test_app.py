def test_a_cart_is_emptied_after_a_day(callboard):
    callboard.call("Cart", "alice", "Add", {"item": "tea"})

    callboard.advance(hours=23)
    assert callboard.call("Cart", "alice", "Items") == ["tea"]

    callboard.advance(hours=1)
    assert callboard.call("Cart", "alice", "Items") == []
