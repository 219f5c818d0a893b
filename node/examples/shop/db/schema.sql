CREATE TABLE orders (
    id text PRIMARY KEY,
    item text NOT NULL,
    currency text NOT NULL,
    created timestamptz NOT NULL DEFAULT now()
);
