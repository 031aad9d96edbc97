-- One client commits 150 MB, while the others insert single rows. Only their latencies are reported.

sysbench.cmdline.options = {
   tables = {"Number of tables", 1},
   table_size = {"Number of rows per table", 10000},
}

function thread_init(thread)
   connection = sysbench.sql.driver():connect()
   if thread == 0 then
      connection:query("BEGIN")
      for _ = 1, 150 do
         connection:query("INSERT INTO bulk (v) SELECT HEX(RANDOM_BYTES(500)) FROM sbtest1 LIMIT 1000")
      end
   end
end

local run_events = thread_run

function thread_run(thread)
   if thread == 0 then
      connection:query("COMMIT")
   else
      run_events(thread)
   end
end

function event()
   connection:query("INSERT INTO bulk (v) VALUES ('')")
end
