# A guest of one sector, for BIOS. Linux would take many minutes to boot in an emulator that is itself emulated.
#
# Every five seconds it writes record N to sector 16 * N, and prints "W N" on the serial port. At boot it reads the records
# up to the first missing one, and prints their count: "C N" after a clean shutdown, or else "D N". After the power button
# it writes two more records, marks the last one as clean, and powers off. "E N" is a disk error. Numbers are hexadecimal.

        .code16
        .intel_syntax noprefix
        .set RECORD, 0x8000             # its number, and the letter C or D
        .set PM1, 0x600                 # ACPI's status, enable and control registers, where SeaBIOS puts them

        xor ax, ax
        mov ds, ax
        mov dx, PM1 + 2
        mov ax, 0x100                   # the power button
        out dx, ax
        mov al, 0x30                    # interrupts are costly: make the interval timer one-shot,
        out 0x43, al
        out 0x40, al
        out 0x40, al
        mov al, 0x0b                    # and have the real-time clock interrupt once a second
        out 0x70, al
        mov al, 0x12
        out 0x71, al
        xor di, di                      # the last record
        mov bl, 'D'
scan:   inc di
        mov ax, 0x4200
        call disk
        cmp di, [RECORD]
        jne found
        mov bl, [RECORD + 2]
        jmp scan
found:  dec di
        mov al, bl
        call print

        mov byte ptr [RECORD + 2], 'D'
work:   call write
        mov dx, PM1
        in ax, dx
        test ah, 1
        jz work
        call write
        mov byte ptr [RECORD + 2], 'C'
        call write
        mov dx, PM1 + 4
        mov ax, 0x2000
        out dx, ax
stop:   hlt
        jmp stop

disk:   movzx ecx, di                   # AH says whether to read or write record DI
        shl ecx, 4
        mov [sector], ecx
        mov si, offset request
        mov dl, 0x80
        int 0x13
        jc failed
        ret
failed: mov al, 'E'
        call print
        jmp stop

write:  mov cx, 5
tick:   sti
        hlt
        loop tick
        inc di
        mov [RECORD], di
        mov ax, 0x4300
        call disk
        mov al, 'W'

print:  mov dx, 0x3f8                   # the letter in AL, and DI
        out dx, al
        mov al, ' '
        out dx, al
        mov cx, 4
digit:  rol di, 4
        mov bx, di
        and bx, 15
        mov al, [bx + digits]
        out dx, al
        loop digit
        mov al, 10
        out dx, al
        ret

digits: .ascii "0123456789abcdef"
request: .word 16, 1, RECORD, 0
sector: .quad 0
        .org 510
        .word 0xaa55
