-- Rewrites one of 2,000 rows of 5 kB. Each commit logs about 10 kB, while the table keeps its size.

sysbench.cmdline.options = {
   tables = {"Number of tables", 1},
   table_size = {"Number of rows per table", 10000},
}

function thread_init()
   connection = sysbench.sql.driver():connect()
end

function event()
   connection:query("INSERT INTO wide VALUES (" .. sysbench.rand.uniform(1, 2000) ..
      ", REPEAT(RANDOM_BYTES(1000), 5)) AS new ON DUPLICATE KEY UPDATE v = new.v")
end
