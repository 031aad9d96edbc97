-- Commits one INSERT of 1 MB after another, like the import of a dump.

sysbench.cmdline.options = {
   tables = {"Number of tables", 1},
   table_size = {"Number of rows per table", 10000},
}

function thread_init()
   connection = sysbench.sql.driver():connect()
   local rows = {}
   for row = 1, 1000 do
      rows[row] = "('" .. sysbench.rand.string(string.rep("@", 1000)) .. "')"
   end
   insert = "INSERT INTO bulk (v) VALUES " .. table.concat(rows, ",")
end

function event()
   connection:query(insert)
end
