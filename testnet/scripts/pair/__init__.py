"""Two hosts with a tie-breaker, and planned work on them."""
