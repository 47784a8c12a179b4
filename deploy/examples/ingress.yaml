# POST /cart/alice/Add calls the method Add of the cart "alice". Clients reach no other methods than these two.
routes:
  /cart:
    to: actor:Cart
    methods: [POST, Add, Checkout]
